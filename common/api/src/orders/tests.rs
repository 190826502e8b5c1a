use rswarm_types::assignment::{Assignments, LogId};
use rswarm_types::delta::Digests;
use rswarm_types::session::Down;

use super::*;

const DIGESTS: Digests = Digests { peers: 7, endpoints: 8, edge: 0 };

fn service(id: u128) -> AssignedService {
    AssignedService { id: ServiceId(id), name: format!("service{id}"), ..AssignedService::default() }
}

/// Returns the first orders of a session, with this many services.
fn first(services: u128, kept: Digests) -> EncodedOrders {
    let own = Assignments { log_id: LogId { era: 0, term: 1, index: 4 }, ..Assignments::default() };
    EncodedOrders {
        own: Delta::between(&Assignments::default(), &own),
        shared: (0..services).map(|id| service_row(&service(id)).into()).collect(),
        digests: DIGESTS,
        kept: Some(kept),
    }
}

fn message(orders: EncodedOrders) -> Down {
    Down::Orders(Box::new(orders))
}

fn carry(orders: EncodedOrders, joiner: &mut Joiner) -> Result<Vec<Down>, WireError> {
    let parts = split(message(orders)).inspect(|part| assert!(part.encoded_len() <= PART_BYTES + 20));
    parts.filter_map(|part| joiner.take(part).transpose()).collect()
}

#[test]
fn removals_are_encoded_like_the_protobuf_message() {
    let ids = [RowId::Service(ServiceId(1)), RowId::Endpoint(TaskId(2)), RowId::Peer(NodeId(3))];
    let rows = pb::SharedRows {
        gone_services: vec![ServiceId(1).to_pb()],
        gone_endpoints: vec![TaskId(2).to_pb()],
        gone_peers: vec![NodeId(3).to_pb()],
        ..Default::default()
    };
    assert_eq!(ids.map(RowId::removal).concat(), rows.encode_to_vec());
}

#[test]
fn orders_of_any_size_arrive_whole_in_small_parts() {
    let mut joiner = Joiner::new(true, usize::MAX);
    for count in [0, 1, 3_000, 2] {
        let mut orders = first(count, Digests::default());
        // The node's own rows need several parts too.
        orders.own.changed.managers = vec![([10, 9, 0, 1], 2377).into(); count as usize];
        let [arrived] = <[Down; 1]>::try_from(carry(orders, &mut joiner).unwrap()).unwrap();
        let orders = Received::default().follow(arrived, true).unwrap();
        assert!(orders.services.iter().cloned().eq((0..count).map(service)));
        assert_eq!(orders.managers.len() as u128, count);
    }
}

#[test]
fn orders_above_the_maximum_size_are_refused() {
    let error = carry(first(3_000, Digests::default()), &mut Joiner::new(true, 20_000)).unwrap_err();
    assert!(error.to_string().contains("size of orders above 20000 bytes"), "{error}");
}

#[test]
fn a_worker_that_skips_shared_rows_still_gets_their_digests() {
    let arrived = carry(first(3_000, Digests::default()), &mut Joiner::new(false, 20_000)).unwrap();
    assert_eq!(arrived, [message(first(0, Digests::default()))]);
}

#[test]
fn a_worker_keeps_only_the_tables_that_the_manager_names() {
    let second = |kept| {
        let mut received = Received::default();
        received.follow(message(first(3, Digests::default())), true).unwrap();
        let services = received.follow(message(first(0, kept)), true).map(|orders| orders.services.len());
        (services.ok(), received.digests())
    };
    assert_eq!(second(DIGESTS), (Some(3), DIGESTS));
    assert_eq!(second(Digests { endpoints: 0, ..DIGESTS }), (Some(0), DIGESTS));
    assert_eq!(second(Digests { endpoints: 9, ..DIGESTS }), (None, Digests::default()));
    assert_eq!(second(Digests { edge: 9, ..DIGESTS }), (None, Digests::default()));
    assert_eq!(second(Digests { peers: 9, ..DIGESTS }), (None, Digests::default()));
}
