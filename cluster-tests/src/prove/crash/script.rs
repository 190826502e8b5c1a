//! The fixed script: short scenes of shell commands, with the state that users see after each of them.

/// Command of a step that kills the daemon, if it runs, and starts it.
pub const RESTART: &str = "start the daemon";

/// Lists what a command could leave behind. Leaves out the files whose number varies, and those that are
/// removed with their container.
pub const INVENTORY: &str = r#"
cd /var/lib/rswarm
find . \( -path ./ledger -o -path ./restic -o -path './containers/*/*' \) -prune -o ! -name '*.seg' ! -name '*.snap' -printf 'file %P\n'
find /run/rswarm -mindepth 2 -maxdepth 2 \( -path '*/shim/*' -o -path '*/build/*' \) -printf 'file %p\n'
awk '$2 ~ /^.(var.lib|run).rswarm./ { print "mount", $2 }' /proc/self/mounts
ip -oneline link | awk '{ print "interface" }'
for folder in /sys/fs/cgroup"$cgroup"/*/ /sys/fs/cgroup/pids"$cgroup"/*/; do
    case "$folder" in */netd/ | */'*'/) ;; *) echo "cgroup ${folder##*"$cgroup"}";; esac
done
"#;

/// The node's lasting files that a timer creates, and no command. A short scene without faults may end before they exist.
pub const OF_TIMERS: &[&str] = &[
    "file reserve",
    "file volumes/_reserve",
    "file history",
    "file history/events",
    "file history/incidents",
    "file history/load",
];

/// Commands on one new host. They can use the paths `$archive`, which has the image `busybox:1.35`, and `$restic`.
pub struct Scene {
    pub name: &'static str,
    /// Commands that run first, without faults. With `None`, the daemon has never run.
    pub setup: Option<&'static str>,
    /// Commands that print the state. Only the words count.
    pub view: &'static str,
    /// The view after the setup.
    pub first: &'static str,
    pub steps: &'static [Step],
}

pub struct Step {
    /// Exit code 0 means that the daemon has acknowledged the command.
    pub command: &'static str,
    /// The view after the command.
    pub then: &'static str,
    /// An interrupted command may keep finished work for its next run. That is anything that it creates without
    /// faults, and the things in the inventory that start with one of these texts.
    pub may_keep: &'static [&'static str],
}

const fn step(command: &'static str, then: &'static str) -> Step {
    Step { command, then, may_keep: &[] }
}

pub const SCENES: &[Scene] =
    &[INIT, SERVICES, KEYS, AUTOLOCK, SNAPSHOTS, IMAGES, CONTAINERS, BUILDS, VOLUMES, MANAGED, RESTORE];
/// Scenes with restic, whose key derivation takes too long for a run of all their points.
pub const SLOW_SCENES: &[Scene] = &[BACKUPS, KEPT, FOLDER];

const INIT: Scene = Scene {
    name: "init",
    setup: None,
    view: r#"
        state=$(rswarm info --format '{{.Swarm.LocalNodeState}}'); echo "$state"
        if [ "$state" = active ]; then rswarm node ls --format '{{.Status}} {{.ManagerStatus}}'; fi"#,
    first: "no daemon",
    steps: &[
        step(RESTART, "inactive"),
        step("rswarm init --advertise-addr eth0", "active Ready Leader"),
        step("rswarm leave --force", "inactive"),
    ],
};

const SERVICES: Scene = Scene {
    name: "services",
    setup: Some(r#"rswarm load -qi "$archive"; rswarm init --advertise-addr eth0 --task-history-limit 0"#),
    view: r#"
        rswarm secret ls --format '{{.Name}}'
        rswarm network ls --filter name=back --format '{{.Name}}'
        rswarm service ls --format '{{.Name}} {{.Replicas}}'
        tasks=$(rswarm ps -q)
        for task in $tasks; do rswarm exec "$task" cat /run/secrets/word; done"#,
    first: "",
    steps: &[
        step("echo sesame | rswarm secret create word -", "word"),
        step("rswarm network create --driver overlay back", "word back"),
        step(
            "rswarm service create -q --name web --secret word --network back --no-resolve-image --stop-signal KILL \
             --update-monitor 1ms --restart-delay 100ms busybox:1.35 sleep 1000",
            "word back web 1/1 sesame",
        ),
        step(r#"rswarm service rm web; while [ -n "$(rswarm ps -aq)" ]; do sleep 0.05; done"#, "word back"),
        step("rswarm secret rm word", "back"),
    ],
};

const KEYS: Scene = Scene {
    name: "keys",
    setup: Some(
        "rswarm init --advertise-addr eth0; rswarm join-token -q worker > token; rswarm ca > root; rswarm info",
    ),
    view: r#"
        token=$(rswarm join-token -q worker); root=$(rswarm ca)
        if [ "$token" = "$(cat token)" ]; then echo old token; else echo new token; fi
        if [ "$root" = "$(cat root)" ]; then echo old root; else echo new root; fi
        rswarm node ls --format '{{.Status}} {{.TLSStatus}}'"#,
    first: "old token old root Ready Ready",
    steps: &[
        step("rswarm join-token --rotate worker", "new token old root Ready Ready"),
        step("rswarm ca --rotate --quiet", "new token new root Ready Ready"),
    ],
};

const AUTOLOCK: Scene = Scene {
    name: "autolock",
    setup: Some("rswarm init --advertise-addr eth0; echo sesame | rswarm config create word -; : > keys"),
    view: r#"
        if [ "$(rswarm info --format '{{.Swarm.LocalNodeState}}')" = locked ]; then
            for key in $(grep -o 'SWMKEY[^ ]*' keys); do if echo "$key" | rswarm unlock > /dev/null; then break; fi; done
        fi
        rswarm config ls --format '{{.Name}}'
        if grep -q SEALED /var/lib/rswarm/certificates/node.key; then echo sealed; fi
        if [ "$(rswarm info --format '{{.Swarm.Cluster.Spec.EncryptionConfig.AutoLockManagers}}')" = true ]; then
            key=$(rswarm unlock-key -q); echo "$key" >> keys
            if [ "$key" = "$(grep -o 'SWMKEY[^ ]*' keys | head -n 1)" ]; then echo first key; else echo second key; fi
        fi"#,
    first: "word",
    steps: &[
        step("rswarm swarm update --autolock >> keys", "word sealed first key"),
        step("rswarm unlock-key --rotate >> keys", "word sealed second key"),
        step("rswarm swarm update --autolock=false", "word"),
    ],
};

const SNAPSHOTS: Scene = Scene {
    name: "snapshots",
    setup: Some("rswarm init --advertise-addr eth0 --snapshot-interval 1"),
    view: "rswarm config ls --format '{{.Name}}'; ls /var/lib/rswarm/raft/snapshot | grep -q snap",
    first: "",
    steps: &[step("echo 1 | rswarm config create one -", "one"), step(RESTART, "one")],
};

const IMAGES: Scene = Scene {
    name: "images",
    setup: Some(
        "mkdir -p tree/folder; echo text > tree/folder/file; ln -s folder/file tree/link; tar -C tree -cf tree.tar .
         rswarm import tree.tar small; rswarm save -o small.tar small; rswarm rmi small",
    ),
    view: r#"
        names=$(rswarm images -a --format '{{.Repository}}')
        for name in $(echo "$names" | sort); do rswarm save -o saved.tar "$name"; echo "$name"; done"#,
    first: "",
    steps: &[
        step("rswarm load -qi small.tar", "small"),
        step("rswarm tag small other", "other small"),
        step("rswarm rmi small", "other"),
        step("rswarm rmi other", ""),
    ],
};

const CONTAINERS: Scene = Scene {
    name: "containers",
    setup: Some(r#"rswarm load -qi "$archive""#),
    view: r#"
        rswarm network ls --filter name=own --format '{{.Name}}'
        state=$(rswarm ps -a --format '{{.Names}} {{.State}}'); echo "$state"
        case "$state" in *running) rswarm exec box echo hello;; esac"#,
    first: "",
    steps: &[
        step("rswarm network create own", "own"),
        step(
            "rswarm create --name box --network own --stop-signal KILL busybox:1.35 sh -c 'echo hello; exec sleep 1000'",
            "own box created",
        ),
        step("rswarm start box", "own box running hello"),
        step("rswarm stop box", "own box exited"),
        step("rswarm rm box", "own"),
        step("rswarm network rm own", ""),
    ],
};

const BUILDS: Scene = Scene {
    name: "builds",
    setup: Some(
        r#"rswarm load -qi "$archive"; mkdir context; echo copied > context/file
           printf 'FROM busybox:1.35\nCOPY file /\nRUN echo made > /made\n' > context/Dockerfile"#,
    ),
    view: r#"
        built=$(rswarm images -q built)
        if [ -n "$built" ]; then rswarm run --rm --network none built cat /file /made; fi"#,
    first: "",
    steps: &[
        Step {
            command: "rswarm build -q -t built context",
            then: "copied made",
            // The build's own sandbox must be gone. Without one, no worker starts that could remove the shared bridge.
            may_keep: &["interface", "mount /run/rswarm/netns/net-"],
        },
        step("rswarm builder prune -af; rswarm rmi built", ""),
    ],
};

const VOLUMES: Scene = Scene {
    name: "volumes",
    setup: Some(""),
    view: "rswarm volume ls --format '{{.Name}} {{.Labels}}'",
    first: "",
    steps: &[step("rswarm volume create --label tier=db data", "data tier=db"), step("rswarm volume rm data", "")],
};

const MANAGED: Scene = Scene {
    name: "managed",
    setup: Some(
        "rswarm init --advertise-addr eth0; rswarm volume create data
         echo saved > /var/lib/rswarm/volumes/data/_data/file",
    ),
    view: r#"
        rswarm volume ls --cluster --format '{{.State}}'
        if [ -e /var/lib/rswarm/volumes/data ]; then cd /var/lib/rswarm/volumes/data; find . -name group; cat _data/file; fi"#,
    first: "unmanaged saved",
    steps: &[
        step("rswarm volume update --drain move data", "ready ./group saved"),
        step("rswarm volume update --unmanage data", "unmanaged saved"),
        step("rswarm volume update --drain wait data", "ready ./group saved"),
        step("rswarm volume rm --cluster data", ""),
    ],
};

const BACKUPS: Scene = Scene {
    name: "backups",
    setup: Some(
        r#"ln -s "$restic" /run/lab/bin/restic
           rswarm load -qi "$archive"; rswarm init --advertise-addr eth0 --task-history-limit 0
           rswarm service create -q --name db --mount src=data,dst=/data --no-resolve-image --stop-signal KILL \
               --update-monitor 1ms --restart-delay 100ms busybox:1.35 sleep 1000
           rswarm exec db.1 sh -c 'echo saved > /data/file'
           mkdir target; rswarm backup-target create --node m1 spare "$PWD/target"
           rswarm volume update --backup spare data"#,
    ),
    view: r#"
        backups=$(rswarm volume backups -q data)
        if [ -n "$backups" ]; then echo backup; fi
        rswarm exec db.1 cat /data/file
        # A restore continues without its client. The view fails until the volume is in place.
        volumes=$(rswarm volume ls --cluster; rswarm volume ls -q)
        if echo "$volumes" | grep -Eq '^trial($| +m1| .*restoring)'; then cat /var/lib/rswarm/volumes/trial/_data/file; fi"#,
    first: "saved",
    steps: &[
        // A backup of the cluster follows in the background.
        Step {
            command: "rswarm volume backup -q data; sleep 0.3; while ls /var/lib/rswarm/cluster-backup | grep -q .; do sleep 0.1; done",
            then: "backup saved",
            // The next backup continues the transfer to the volume's copy.
            may_keep: &["file volumes/_groups/*/copy/", "file volumes/_groups/*/sent/"],
        },
        step("rswarm volume restore -q --as trial data", "backup saved saved"),
    ],
};

const KEPT: Scene = Scene {
    name: "kept",
    setup: Some(
        r#"ln -s "$restic" /run/lab/bin/restic
           rswarm init --advertise-addr eth0; rswarm volume create data
           echo saved > /var/lib/rswarm/volumes/data/_data/file
           mkdir target; rswarm backup-target create --node m1 spare "$PWD/target"
           rswarm volume update --backup spare data; rswarm volume backup -q data
           sleep 0.3; while ls /var/lib/rswarm/cluster-backup | grep -q .; do sleep 0.1; done
           echo later > /var/lib/rswarm/volumes/data/_data/file"#,
    ),
    view: r#"
        rswarm volume ls --cluster --format '{{.State}}'
        if rswarm volume ls --cluster | grep -q kept; then echo kept; fi
        cd /var/lib/rswarm/volumes; cat data/_data/file; find _groups -path '*/kept/*/file' -exec cat {} +"#,
    first: "ready later",
    steps: &[
        step("rswarm volume restore -q data", "ready kept saved later"),
        step("rswarm volume rm --kept $(ls /var/lib/rswarm/volumes/_groups/*/kept)", "ready saved"),
    ],
};

const FOLDER: Scene = Scene {
    name: "folder",
    setup: Some(
        r#"ln -s "$restic" /run/lab/bin/restic
           rswarm load -qi "$archive"; rswarm init --advertise-addr eth0 --task-history-limit 0
           mkdir -p target disk/album/photos/year; rswarm backup-target create --node m1 spare "$PWD/target"
           mount -n --bind disk /srv; cd /srv/album; echo saved | tee photos/one photos/year/two
           echo "services: {app: {image: 'busybox:1.35', command: sleep 1000, pull_policy: never, stop_signal: KILL,
               network_mode: none, volumes: ['./photos:/photos']}}" > compose.yaml
           rswarm up -q --backup spare; rswarm compose stop
           echo later | tee photos/one photos/three photos/year/two"#,
    ),
    view: r#"
        rswarm volume ls --cluster --format '{{.State}}'
        if rswarm volume ls --cluster | grep -q kept; then echo kept; fi
        cd /srv; find album/photos -type f -exec cat {} +; find . -path './.rswarm-*' -type f -printf '%f\n' | sort"#,
    first: "ready later later later",
    steps: &[
        step("rswarm stack restore -q album", "ready kept saved saved one three two"),
        step("rswarm volume rm --kept $(ls /var/lib/rswarm/volumes/_groups/*/kept)", "ready saved saved"),
    ],
};

const RESTORE: Scene = Scene {
    name: "restore",
    setup: Some(
        "rswarm init --advertise-addr eth0; echo sesame | rswarm config create word -; echo long-passphrase > phrase
         rswarm backup save --passphrase-file phrase saved; rswarm leave --force",
    ),
    view: r#"
        state=$(rswarm info --format '{{.Swarm.LocalNodeState}}'); echo "$state"
        if [ "$state" = active ]; then rswarm config ls --format '{{.Name}}'; fi"#,
    first: "inactive",
    steps: &[step("rswarm backup restore --advertise-addr eth0 --passphrase-file phrase saved", "active word")],
};
