use std::future::pending;
use std::sync::Mutex;

use rswarm_types::service::RegistryAuth;
use rswarm_types::volume::{BackupResult, BackupSettings, Restore, VolumeOrders};
use rswarm_types::{Bytes, ClusterId, KeptId, TaskId};

use super::*;
use crate::fake::FakeHost;
use crate::volumes::{Copied, Leftover, Offer, Source, Transfer};

const NODE: NodeId = NodeId(1);
const SLOW: GroupId = GroupId(1);

/// A disk that needs a second for the mark of [`SLOW`], and lists the marks in the order of their arrival.
#[derive(Default)]
struct Disk(Mutex<Vec<Mark>>);

type Call<'a, T = (), E = String> = BoxFuture<'a, Result<T, E>>;

impl VolumeHost for Disk {
    fn holdings(&self) -> Call<'_, BTreeMap<GroupId, Holding>> {
        let holding = |mark: &Mark| (mark.group, Holding { mark: Some(mark.clone()), ..Holding::default() });
        Box::pin(async move { Ok(self.0.lock().unwrap().iter().map(holding).collect()) })
    }
    fn write_mark<'a>(&'a self, mark: &'a Mark) -> Call<'a> {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_secs((mark.group == SLOW).into())).await;
            self.0.lock().unwrap().push(mark.clone());
            Ok(())
        })
    }
    fn uptime(&self) -> Duration {
        Duration::ZERO
    }
    fn users(&self, _: &[String]) -> Vec<TaskId> {
        Vec::new()
    }
    fn allow_starts(&self, _: GroupId, _: bool) {}
    fn size<'a>(&'a self, _: &'a [String]) -> Call<'a, Bytes> {
        Box::pin(pending())
    }
    fn take_over<'a>(&'a self, _: &'a Mark, _: Source) -> Call<'a> {
        Box::pin(pending())
    }
    fn step_down<'a>(&'a self, _: &'a Mark, _: Leftover) -> Call<'a> {
        Box::pin(pending())
    }
    fn keep_copy<'a>(&'a self, _: GroupId, _: &'a str) -> Call<'a> {
        Box::pin(pending())
    }
    fn remove_copy(&self, _: GroupId) -> Call<'_> {
        Box::pin(pending())
    }
    fn remove_restore(&self, _: GroupId) -> Call<'_> {
        Box::pin(pending())
    }
    fn release(&self, _: GroupId, _: bool) -> Call<'_> {
        Box::pin(pending())
    }
    fn remove_kept(&self, _: GroupId, _: KeptId) -> Call<'_> {
        Box::pin(pending())
    }
    fn set_lease(&self, _: GroupId, _: Option<Duration>) -> Call<'_, bool> {
        Box::pin(pending())
    }
    fn kill_users<'a>(&'a self, _: &'a [String]) -> Call<'a> {
        Box::pin(pending())
    }
    fn send(&self, _: Transfer, _: Reporter) -> Call<'_, Copied, TransferError> {
        Box::pin(pending())
    }
    fn next_offer(&self) -> BoxFuture<'_, Box<dyn Offer>> {
        Box::pin(pending())
    }
    fn pull<'a>(&'a self, _: &'a str, _: &'a RegistryAuth) -> Call<'a> {
        Box::pin(pending())
    }
    fn back_up(&self, _: Arc<VolumeOrders>, _: BackupSettings, _: Reporter) -> BoxFuture<'_, BackupResult> {
        Box::pin(pending())
    }
    fn deliver<'a>(&'a self, _: &'a VolumeOrders, _: &'a Restore, _: Reporter) -> Call<'a, (), TransferError> {
        Box::pin(pending())
    }
    fn restore(&self, _: Arc<VolumeOrders>, _: Restore, _: Reporter) -> Call<'_, (), TransferError> {
        Box::pin(pending())
    }
}

type Reporter = watch::Sender<Progress>;

/// Returns orders with one new group.
fn orders(id: GroupId, volumes: &[&str]) -> Orders {
    let volumes = volumes.iter().map(|name| (*name).to_owned()).collect();
    let group = VolumeGroup { id, volumes, owner: Some(NODE), ..VolumeGroup::default() };
    let volumes = [VolumeOrders { group, ..VolumeOrders::default() }].into_iter().collect();
    Orders { is_remembered: false, cluster: ClusterId(1), level: 7, era: 0, volumes, tasks: Default::default() }
}

#[tokio::test(start_paused = true)]
async fn a_volumes_new_group_marks_it_after_its_former_group() {
    for (volume, expected) in [("db", [SLOW, GroupId(2)]), ("other", [GroupId(2), SLOW])] {
        let disk = Arc::new(Disk::default());
        let shared = Arc::new(Shared::new(NODE, String::new(), false, Default::default(), Default::default()));
        let keeper = Keeper::new(disk.clone(), FakeHost::new(), Arc::clone(&shared));
        let ordering = async {
            for next in [orders(SLOW, &["db"]), orders(GroupId(2), &["site", volume])] {
                shared.volumes.orders.send_replace(Some(next));
                tokio::time::sleep(Duration::from_millis(600)).await;
            }
        };
        tokio::select! {
            () = keeper.run(CancellationToken::new()) => {}
            () = ordering => {}
        }
        assert_eq!(Vec::from_iter(disk.0.lock().unwrap().iter().map(|mark| mark.group)), expected, "{volume}");
    }
}
