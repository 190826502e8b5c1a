//! A project's folders and data files: backups and restores in place, conversions and the first move.

use rswarm_lab::backup::restic;
use rswarm_lab::cluster::{BUSYBOX, Cluster, rswarm};
use rswarm_lab::volume::folder;

use super::{create_tree, has, kept, sh, tree};

const DATA: &str = "shop_folder.data";
const FILES: &str = "/data/note /photos/note /named/note /app.db /app.db-wal";
const VOLUMES: &str = "/var/lib/rswarm/volumes";

/// The stack `shop`, whose home is `m1`. Each step continues with the result of the previous one.
struct Shop<'a> {
    cluster: &'a Cluster,
    project: String,
    /// Description of `data/tree`.
    tree: String,
}

#[test]
fn a_projects_folders_are_backed_up_and_restored_in_place() {
    let (files, cluster) = (tempfile::tempdir().unwrap(), Cluster::new(1, 1));
    let shop = Shop::create(&cluster, files.path().to_str().unwrap());
    shop.a_restore_writes_back_and_keeps_the_present_content();
    shop.backups_on_another_node_return_to_the_folders_without_a_client(files.path().to_str().unwrap());
    shop.a_missing_folder_fails_the_backup_and_is_restored();
    shop.data_that_no_copy_would_have_stops_no_task();
    shop.a_restore_needs_space();
    shop.a_conversion_needs_space();
    shop.a_move_leaves_the_folder_behind_until_its_data_returns();
    shop.a_restore_drops_a_later_journal_of_the_same_file();
}

impl<'a> Shop<'a> {
    fn create(cluster: &'a Cluster, files: &str) -> Self {
        let (m1, project) = (cluster.host("m1"), format!("{files}/shop"));
        sh(m1, &format!("ln -s {} /run/lab/bin/restic", restic().unwrap().display()));
        sh(m1, &format!("mount -n -t tmpfs -o size=16m small {VOLUMES}"));
        sh(m1, &format!("mkdir -p {files}/spare {project}/data {project}/photos; echo first > {project}/app.db"));
        let mounts = "['./data:/data', './photos:/photos', './app.db:/app.db', 'named:/named']";
        let web = format!("{{image: '{BUSYBOX}', command: sleep 999, stop_signal: SIGKILL, volumes: {mounts}}}");
        let text = format!("services: {{web: {web}}}\nvolumes: {{named: {{}}}}\n");
        std::fs::write(format!("{project}/compose.yaml"), text).unwrap();
        let shop = Self { cluster, tree: create_tree(m1, &format!("{project}/data")), project };
        cluster.run(&shop.up(""));
        shop.write("first");
        cluster.run(&format!("backup-target create --node m1 spare {files}/spare"));
        cluster.run(&shop.up("--backup spare"));
        shop
    }

    fn a_restore_writes_back_and_keeps_the_present_content(&self) {
        let inodes = self.on_host("stat -c %i data app.db");
        self.write("second");
        self.on_host("rm -r data/tree; touch data/later");
        self.cluster.run("stack restore shop");
        self.expect("first");
        assert_eq!(self.on_host("test ! -e data/later; stat -c %i data app.db"), inodes);
        assert_eq!(tree(self.cluster.host("m1"), &format!("{}/data", self.project)), self.tree);
        self.cluster.run(&format!("volume restore --kept {} {DATA}", kept(self.cluster, DATA, "m1")));
        self.expect("second");
    }

    fn backups_on_another_node_return_to_the_folders_without_a_client(&self, files: &str) {
        let w1 = self.cluster.host("w1");
        sh(w1, &format!("ln -sf {} /run/lab/bin/restic; mkdir {files}/far", restic().unwrap().display()));
        self.cluster.run(&format!("backup-target create --node w1 far {files}/far"));
        self.write("far");
        self.cluster.run(&self.up("--backup far"));
        self.cluster.run("stack backup shop");
        for restore in ["stack restore --detach shop".to_owned(), format!("volume restore --detach {DATA}")] {
            self.write("damaged");
            self.cluster.run(&restore);
            let state = "volume ls --cluster --format '{{.State}}'";
            self.cluster.until("the restore ends", || self.cluster.run(state).lines().all(|own| own == "ready"));
            let notes = "cat data/note photos/note app.db 2>&1 || true";
            self.cluster.until("the folders have the data", || self.on_host(notes) == "far\n".repeat(3));
            self.expect("far");
        }
        self.on_host("test ! -e data/.rswarm-moved");
        let leftovers = format!("find {VOLUMES} -maxdepth 3 -name restore -o -name delivered");
        self.cluster.until("nothing is left", || sh(w1, &leftovers).is_empty() && self.on_host(&leftovers).is_empty());
        self.cluster.run(&self.up("--backup spare"));
    }

    fn a_missing_folder_fails_the_backup_and_is_restored(&self) {
        self.on_host("rm -r data");
        self.fails_harmlessly("stack backup shop", "/shop/data does not exist");
        self.cluster.run("stack restore shop");
        self.expect("first");
    }

    fn data_that_no_copy_would_have_stops_no_task(&self) {
        self.cluster.run(&format!("run -d --name stranger -v {}/app.db:/own.db {BUSYBOX} sleep 999", self.project));
        self.cluster.run("exec stranger sh -c 'echo commit > /own.db-wal'");
        self.fails_harmlessly("stack backup shop", ".db-wal");
        self.cluster.run("rm --force stranger");
        self.cluster.run(&format!("run -d --name stranger -v {}:/all {BUSYBOX} sleep 999", self.project));
        self.fails_harmlessly("stack move shop w1", "belongs to no service");
        self.cluster.run("rm --force stranger");
        assert_eq!(self.cluster.run(&format!("run --rm -v {DATA}:/data {BUSYBOX} cat /data/note")), "first\n");
    }

    fn a_restore_needs_space(&self) {
        self.in_task("yes | head -c 3000000 > /named/large");
        self.cluster.run("stack backup shop");
        self.in_task("rm /named/large");
        self.on_host(&format!("yes > {VOLUMES}/filler || truncate -s -2M {VOLUMES}/filler"));
        self.fails_harmlessly(&format!("volume restore {DATA}"), "not enough space");
        self.on_host(&format!("rm {VOLUMES}/filler"));
    }

    fn a_conversion_needs_space(&self) {
        let convert = self.up("--to-volume ./photos");
        self.on_host("yes | head -c 20M > photos/large");
        self.fails_harmlessly(&convert, "not enough space");
        let leftovers = format!("find {VOLUMES}/_groups -maxdepth 2 -name restore");
        self.cluster.until("the draft is gone", || self.on_host(&leftovers).is_empty());
        self.on_host("rm photos/large");
        self.cluster.run(&convert);
        self.expect("first");
        self.write("third");
        let notes = self.on_host(&format!("cat photos/note data/note {}/note", folder("shop_folder.photos")));
        assert_eq!(notes.lines().collect::<Vec<_>>(), ["first", "third", "third"]);
    }

    fn a_move_leaves_the_folder_behind_until_its_data_returns(&self) {
        self.cluster.run("stack move shop w1");
        self.expect("third");
        assert_eq!(tree(self.cluster.host("w1"), &folder(DATA)), self.tree);
        self.write("fourth");
        has(&self.on_host("cat data/note data/.rswarm-moved"), &["third", DATA]);
        self.fails_harmlessly(&format!("run --rm -v {}/data:/old {BUSYBOX} true", self.project), "is outdated");
        self.cluster.run("stack move shop m1");
        self.cluster.run(&self.up(""));
        self.expect("fourth");
        // `--to-volume` is for good.
        assert_eq!(self.on_host("test ! -e data/.rswarm-moved; cat data/note photos/note"), "fourth\nfirst\n");
    }

    fn a_restore_drops_a_later_journal_of_the_same_file(&self) {
        self.in_task("rm /app.db-wal");
        self.cluster.run("stack backup shop");
        self.in_task("echo later > /app.db-wal");
        self.cluster.run("stack restore shop");
        self.in_task("test ! -e /app.db-wal");
    }

    fn up(&self, flags: &str) -> String {
        format!("up {flags} --project-directory {}", self.project)
    }

    #[track_caller]
    fn on_host(&self, script: &str) -> String {
        sh(self.cluster.host("m1"), &format!("cd {}; {script}", self.project))
    }

    #[track_caller]
    fn in_task(&self, script: &str) -> String {
        self.cluster.await_running("shop_web", 1);
        self.cluster.run(&format!("exec shop_web sh -c '{script}'"))
    }

    #[track_caller]
    fn write(&self, word: &str) {
        self.in_task(&format!("for file in {FILES}; do echo {word} > $file; done"));
    }

    #[track_caller]
    fn expect(&self, word: &str) {
        assert_eq!(self.in_task(&format!("cat {FILES}")), format!("{word}\n").repeat(5));
    }

    /// Checks that a command fails for this reason, and that the same container still runs.
    #[track_caller]
    fn fails_harmlessly(&self, line: &str, reason: &str) {
        let before = self.cluster.container("m1", "shop_web");
        let output = rswarm(self.cluster.manager(), line);
        assert!(!output.is_success(), "{line}");
        has(&output.stderr, &[reason]);
        assert_eq!(self.cluster.container("m1", "shop_web"), before);
    }
}
