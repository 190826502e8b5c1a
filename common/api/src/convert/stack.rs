//! Conversions for the records of stacks and of the data of services.

use rswarm_types::service_data::{Consent, DataKind, DataPath, Risk, ServiceData};
use rswarm_types::stack::{
    FolderState, ListedService, Meaning, ProjectFacts, ProjectFolder, ProjectOrigin, SavePoint, SavedGroup, StackEdit,
    StackRecord, StackVerb,
};

use crate::pb;
use crate::wire::{wire_enum, wire_struct};

wire_enum!(Meaning { Swarm = 0, Compose = 1 });
wire_enum!(FolderState { Plain = 0, InPlace = 1, Volume = 2 });
wire_enum!(StackVerb { ManageFolders = 0, SetHome = 1, AwaitRestores = 2, SkipSavePoint = 3, Forget = 4 });
wire_struct!(StackRecord => pb::StackRecord {
    name, meaning, origin, services, home, uses_home, folders, backup, without_backup, save_points, restoring
});
wire_struct!(ProjectOrigin => pb::ProjectOrigin { host, folder, identity });
wire_struct!(ListedService => pb::ListedService { name, image_name });
wire_struct!(ProjectFolder => pb::ProjectFolder { path, source, is_file, is_written, state });
wire_struct!(SavePoint => pb::SavePoint { deploy, holds_from, asked, backups });
wire_struct!(SavedGroup => pb::SavedGroup { volumes, target, snapshot, wall });
wire_struct!(ProjectFacts => pb::ProjectFacts { is_named, vanished, relocates, files; origin });
wire_struct!(StackEdit => pb::StackEdit { stack, verb, names, node });

wire_enum!(DataKind { Named = 0, Unnamed = 1, Project = 2, Host = 3, Foreign = 4, Temporary = 5 });
wire_enum!(Risk { OtherData = 0, OtherNode = 1, OtherImage = 2, SecondWriter = 3, OldSecondWriter = 4, Temporary = 5 });
wire_struct!(ServiceData => pb::ServiceData { service, stack, image, program, paths, left, consents });
wire_struct!(DataPath => pb::DataPath { kind, is_declared; mount });
wire_struct!(Consent => pb::Consent { path, risk, subject });
