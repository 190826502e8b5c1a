//! A cluster with a Git server and a checkout, in which an admin or a token runs scripts.

use std::time::Duration;

use rswarm_lab::cluster::Cluster;

/// Lets Docker's client use the token.
pub const DOCKER: &str = r#"export DOCKER_CONFIG=$HOME/docker DOCKER_HOST=unix:///run/rswarm/docker.sock; mkdir -p $DOCKER_CONFIG
printf '{"HttpHeaders": {"Authorization": "Bearer %s"}}' $RSWARM_TOKEN > $DOCKER_CONFIG/config.json"#;

pub struct Ci {
    pub cluster: Cluster,
    /// Shell commands that run before each script: they enter the repository, and put `sops` into `PATH`.
    start: String,
}

impl Ci {
    pub fn new() -> Self {
        let cluster = Cluster::new(1, 1);
        let sops = rswarm_lab::built("unpacked/sops/sops").unwrap().expect("cargo xtask test unpacks sops");
        let folder = cluster.manager().log("ci").with_extension("");
        std::fs::create_dir_all(folder.join("shop")).unwrap();
        let (folder, tools) = (folder.display(), sops.parent().unwrap().display());
        let start = format!("exec 2>&1; cd {folder}/shop; export HOME={folder} PATH=$PATH:{tools}");
        let server = ["git", "daemon", "--export-all", "--listen=127.0.0.1", &format!("--base-path={folder}")];
        cluster.manager().spawn("git", &server).unwrap();
        Self { cluster, start }
    }

    pub fn run(&self, script: &str) -> Result<String, String> {
        let script = format!("{}\n{script}", self.start);
        let output = self.cluster.manager().exec_within(&["sh", "-ec", &script], Duration::from_secs(180)).unwrap();
        if output.is_success() { Ok(output.stdout) } else { Err(output.stdout) }
    }

    pub fn as_token(&self, script: &str) -> Result<String, String> {
        self.run(&format!("export RSWARM_TOKEN=$(cat ../token)\n{script}"))
    }

    #[track_caller]
    pub fn is_refused(&self, script: &str, wanted: &str) {
        let said = self.as_token(script).unwrap_err();
        assert!(said.contains(wanted), "{script}: {said}");
    }

    /// Runs an admin's script, and checks that its output has these words.
    #[track_caller]
    pub fn says(&self, script: &str, words: &[&str]) -> String {
        let said = self.run(script).unwrap_or_else(|said| panic!("{script}\n{said}\n{}", self.cluster.state()));
        assert!(words.iter().all(|word| said.contains(word)), "{words:?} is not in the output of {script}\n{said}");
        said
    }

    /// Like [`Self::says`], with the token.
    #[track_caller]
    pub fn token_says(&self, script: &str, words: &[&str]) -> String {
        self.says(&format!("export RSWARM_TOKEN=$(cat ../token)\n{script}"), words)
    }

    /// Creates the backup target `spare` on the manager.
    pub fn add_target(&self) {
        let link = format!("ln -s {} /run/lab/bin/restic", rswarm_lab::backup::restic().unwrap().display());
        self.says(&format!("{link}; mkdir ../backups; rswarm backup-target create --node m1 spare $HOME/backups"), &[]);
    }

    /// Returns the volumes of a stack in the worker's folder.
    pub fn volumes_on_worker(&self, stack: &str) -> String {
        super::sh(self.cluster.host("w1"), &format!("cd /var/lib/rswarm/volumes; echo $(ls | grep ^{stack}_)"))
    }

    /// Commits the files with a new encryption of a password.
    pub fn commit(&self, password: &str) {
        self.as_token(&format!(
            "export SOPS_AGE_RECIPIENTS=$(rswarm stack key pr-1)
             echo 'URL=db://{password}@db' | sops encrypt --filename-override a.env > prod.sops.env
             echo {password} | sops encrypt --filename-override a > db.sops
             git add -A; git -c user.name=ci -c user.email=ci@ops.test commit -qm change"
        ))
        .unwrap();
    }
}
