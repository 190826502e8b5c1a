//! The bytes of the records of stacks and of the data of services.

use rswarm_types::service_data::{Consent, DataKind, DataPath, Risk, ServiceData};
use rswarm_types::stack::{
    CopiedVolume, FolderBind, FolderState, ListedService, Meaning, ProjectFolder, ProjectOrigin, RemovedGroup,
    SavePoint, SavedGroup, SourceFile, StackRecord,
};

use super::Canonical;

unit_enums! {
    Meaning { Swarm = 0, Compose = 1 }
    FolderState { Plain = 0, InPlace = 1, Volume = 2, Away = 3 }
    DataKind { Named = 0, Unnamed = 1, Project = 2, Host = 3, Foreign = 4, Temporary = 5 }
    Risk { OtherData = 0, OtherNode = 1, OtherImage = 2, SecondWriter = 3, OldSecondWriter = 4, Temporary = 5 }
}

records! {
    StackRecord {
        name, meaning, origin, services, home, uses_home, folders, backup, without_backup, save_points, restoring;
        round_asked, operation; stays_together, is_changed_by_deployer, saves_host_paths;
        port_sites, left_ports, last_backups, copied_volumes, removed, source_files, compose_files, left_out, admin_lists,
        saved_paths, mount_backups, own_files, tracked, typed_guards
    }
    rswarm_types::edge::typed_guards::TypedGuard { place, options }
    rswarm_types::stack::TrackedFolder { path, files }
    SourceFile { kind, name, id, version, node, path }
    RemovedGroup { volumes, target, repositories, node, writers }
    ProjectOrigin { host, folder, identity }
    ListedService { name, image_name }
    ProjectFolder { path, source, is_file, is_written, state; follows_project; is_returning; binds, why_away }
    FolderBind { service, mount }
    SavePoint { deploy, holds_from, asked, backups;;; lacks }
    SavedGroup { volumes, target, snapshot, wall; restored }
    CopiedVolume { docker_name, last_change_ns }
    ServiceData { service, stack, image, program, paths, left, consents }
    DataPath { kind, mount, is_declared }
    Consent { path, risk, subject }
}
