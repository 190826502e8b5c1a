//! Conversions for the records of stacks and of the data of services.

use rswarm_types::service_data::{Consent, DataKind, DataPath, Risk, ServiceData};
use rswarm_types::stack::{
    CopiedVolume, FolderState, ListedService, Meaning, ProjectFacts, ProjectFolder, ProjectOrigin, RemovedGroup,
    SavePoint, SavedGroup, StackEdit, StackRecord, StackVerb, Starting, TakeoverFacts,
};

use crate::wire::{wire_enum, wire_struct};
use crate::{Wire, WireError, pb};

wire_enum!(Meaning { Swarm = 0, Compose = 1 });
wire_enum!(FolderState { Plain = 0, InPlace = 1, Volume = 2, Away = 3 });
wire_enum!(StackVerb {
    ManageFolders = 0, SetHome = 1, AwaitRestores = 2, SkipSavePoint = 3, Forget = 4, Stop = 5, Start = 6, Restart = 7,
    RemoveWithVolumes = 8, Expire = 9
});
wire_enum!(Starting { Keep = 0, All = 1, None = 2 });
wire_struct!(StackRecord => pb::StackRecord {
    name, meaning, origin, services, home, uses_home, folders, backup, without_backup, save_points, restoring, stays_together,
    port_sites, left_ports, last_backups, copied_volumes, removed, source_files, compose_files, left_out, round_asked,
    operation, is_changed_by_deployer, admin_lists, saves_host_paths, saved_paths, mount_backups, own_files, tracked,
    typed_guards, unprepared, expiry, removal
});
wire_struct!(rswarm_types::preview::Unprepared => pb::Unprepared { from, volumes, jobs });
wire_struct!(rswarm_types::preview::Expiry => pb::Expiry { after, at, era });
wire_struct!(rswarm_types::preview::Removal => pb::Removal { volumes, era, problem });
wire_struct!(rswarm_types::stack::TrackedFolder => pb::TrackedFolder { path, files });
wire_struct!(rswarm_types::spec::port_access::AdminList => pb::AdminList { place, clients });
wire_struct!(rswarm_types::edge::typed_guards::TypedGuard => pb::TypedGuard { place, options });
wire_struct!(RemovedGroup => pb::RemovedGroup { volumes, target, repositories, node, writers });
wire_struct!(ProjectOrigin => pb::ProjectOrigin { host, folder, identity });
wire_struct!(ListedService => pb::ListedService { name, image_name });
wire_struct!(ProjectFolder => pb::ProjectFolder { path, source, is_file, is_written, state, binds, is_returning, why_away, follows_project });
wire_struct!(rswarm_types::stack::FolderBind => pb::FolderBind { service; mount });
wire_struct!(SavePoint => pb::SavePoint { deploy, holds_from, asked, backups, lacks });
wire_struct!(SavedGroup => pb::SavedGroup { volumes, target, snapshot, wall, restored });
wire_struct!(ProjectFacts => pb::ProjectFacts { is_named, vanished, relocates, files, port_sites, source_files, following, staying; origin });
wire_struct!(rswarm_types::stack::SourceFile => pb::SourceFile { kind, name, id, version, node, path });
wire_struct!(TakeoverFacts => pb::TakeoverFacts { stopped_data, copied_volumes });
wire_struct!(CopiedVolume => pb::CopiedVolume { docker_name, last_change_ns });

/// Only the verbs that stop tasks need an order.
impl Wire for StackEdit {
    type Pb = pb::StackEdit;

    fn to_pb(&self) -> pb::StackEdit {
        let Self { stack, verb, names, node, order, files } = self;
        let (stack, names, order, files) = (stack.clone(), names.clone(), Some(order.to_pb()), files.to_pb());
        pb::StackEdit { stack, verb: verb.to_pb(), names, node: node.to_pb(), order, files, origin: None }
    }

    fn from_pb(edit: pb::StackEdit) -> Result<Self, WireError> {
        let pb::StackEdit { stack, verb, names, node, order, files, origin: _ } = edit;
        let (order, files) = (Wire::from_pb(order.unwrap_or_default())?, Wire::from_pb(files)?);
        Ok(Self { stack, verb: Wire::from_pb(verb)?, names, node: Wire::from_pb(node)?, order, files })
    }
}

wire_enum!(DataKind { Named = 0, Unnamed = 1, Project = 2, Host = 3, Foreign = 4, Temporary = 5 });
wire_enum!(Risk { OtherData = 0, OtherNode = 1, OtherImage = 2, SecondWriter = 3, OldSecondWriter = 4, Temporary = 5 });
wire_struct!(ServiceData => pb::ServiceData { service, stack, image, program, paths, left, consents });
wire_struct!(DataPath => pb::DataPath { kind, is_declared; mount });
wire_struct!(Consent => pb::Consent { path, risk, subject });
