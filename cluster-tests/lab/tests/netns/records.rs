//! The record of a stack and its data: the gate, renamed projects, and backups of a whole stack. They share one cluster.

#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::backup::restic;
use rswarm_lab::cluster::{BUSYBOX, Cluster};
use rswarm_types::follow::GitSpec;

use super::prepare::Project;

const DOCKER: &str = "docker -H unix:///run/rswarm/docker.sock";

#[test]
fn a_project_keeps_its_data_through_every_entrance() {
    let cluster = Cluster::new(1, 1);
    cluster.run(&format!("create --name model {BUSYBOX} true"));
    for (tag, path) in [(1, "/site"), (2, "/site"), (3, "/moved")] {
        cluster.run(&format!("commit -c 'VOLUME {path}' -c 'ENV VERSION={tag}' model localhost:5999/app:{tag}"));
    }
    a_project_that_is_down_keeps_its_record(&cluster);
    std::thread::scope(|scope| {
        for part in [
            every_entrance_refuses_only_a_second_database,
            a_folder_and_its_name_stay_together,
            a_new_release_gets_its_own_folder_after_one_answer,
            an_image_moves_its_volume,
        ] {
            let cluster = &cluster;
            scope.spawn(move || part(cluster));
        }
    });
    one_flag_protects_a_project(&cluster);
    a_rollback_misses_a_removed_volume(&cluster);
    a_stopped_project_returns_to_its_earlier_volume(&cluster);
    a_restore_brings_removed_volumes_back(&cluster);
    down_spares_a_folder_in_the_group_of_a_volume(&cluster);
}

fn a_project_that_is_down_keeps_its_record(cluster: &Cluster) {
    let keys = "image: 'localhost:5999/app:1', volumes: ['./rows:/rows', 'db:/db']";
    let [running, down] = ["running", "down"].map(|name| Project::new(cluster, name, keys, "volumes: {db: {}}"));
    let in_task = |verb: &str| format!("rswarm exec $(basename $PWD)_web {verb} /rows/a /db/a /site/a");
    for project in [&running, &down] {
        project.says(&format!("rswarm up -q; {}", in_task("touch")), "");
    }
    down.says("rswarm down", "");
    let container = cluster.container("m1", "running_web");
    down.says("rswarm stack data -q down | LC_ALL=C sort", "./rows\ndb\nweb:/site\n");
    down.says("sed 's,db:/db,/db,' compose.yml >changed.yml; rswarm up --dry-run -f changed.yml", "volume down_db");
    down.says("cd ..; mv down away; cd away; rswarm up --dry-run; cd ..; mv away down", "use -p down");
    for project in [&running, &down] {
        project.says(&format!("rswarm stack deploy -q -c compose.yml $(basename $PWD); {}", in_task("ls")), "");
        project.says("rswarm stack data -q $(basename $PWD) | LC_ALL=C sort", "./rows\ndb\nweb:/site\n");
    }
    assert_eq!(cluster.container("m1", "running_web"), container);
}

fn every_entrance_refuses_only_a_second_database(cluster: &Cluster) {
    let shop = Project::new(cluster, "shop", "volumes: ['./old:/var/lib/postgresql']", "");
    let (refusal, warning) = ("--accept-data /var/lib/postgresql", "nothing is copied from");
    shop.says("rswarm up -q; sed -i s/old:/new:/ compose.yml; rswarm up -q", warning);
    assert!(!shop.says("rswarm exec shop_web touch /var/lib/postgresql/rows; rswarm up -q", "").contains(warning));
    let change = "s/volumes:/scale: 2, volumes:/";
    shop.says(&format!("sed '{change}' compose.yml >changed.yml"), "");
    for entrance in
        ["up -f changed.yml", "up --dry-run -f changed.yml", "stack deploy -c changed.yml shop", "up -p second"]
    {
        shop.refuses(&format!("rswarm {entrance}"), refusal);
    }
    let spec = GitSpec { files: vec!["changed.yml".into()], ..GitSpec::default() };
    shop.refuses(&crate::prepare::dry_run_of_commit("shop", spec), refusal);
    shop.says("python3 upload.py shop {} changed.yml", refusal);
    shop.refuses(&format!("EDITOR=\"sed -i '{change}'\" rswarm stack edit -y shop"), refusal);
    for client in ["rswarm", DOCKER] {
        shop.refuses(&format!("{client} service scale shop_web=2"), refusal);
    }

    shop.says("sed s/new:/old:/ compose.yml >changed.yml", "");
    let at_terminal = |answer: &str, line: &str| format!("echo {answer} | script -qec 'rswarm {line}' /dev/null");
    for line in [
        "up -f changed.yml",
        "stack rollback shop",
        "service rollback shop_web",
        "service update --mount-rm /var/lib/postgresql shop_web",
    ] {
        shop.refuses(&at_terminal("n", line), "nothing was changed");
    }
    shop.says(&at_terminal("y", "up -q -f changed.yml"), "[y/N]");
    shop.says(&at_terminal("n", &format!("up -q {refusal}")), warning);
    shop.says("rswarm exec shop_web ls /var/lib/postgresql", "rows");
    shop.says("echo y | script -qec 'rswarm token create --role deployer:shop ci' /dev/null", "shop uses the bind");
    assert!(!shop.says("rswarm stack allow shop", "/new").contains("only admins"));
    shop.says("rswarm stack rm --forget --detach=false shop; rswarm up --dry-run -f changed.yml", "shop_web");
}

fn a_folder_and_its_name_stay_together(cluster: &Cluster) {
    let wiki = Project::new(cluster, "wiki", "volumes: ['./pages:/pages', 'db:/db']", "volumes: {db: {}}");
    wiki.says("rswarm up -q; rswarm exec wiki_web touch /pages/home /db/rows", "");
    let other =
        Project::new(cluster, "other/wiki", "image: 'localhost:5999/app:1', volumes: ['db:/db']", "volumes: {db: {}}");
    other.refuses("rswarm up", "belongs to the project in");
    other.says("cp ../../wiki/compose.yml .; rswarm up -q; rswarm exec wiki_web ls /pages", "home");
    other.refuses("mkdir -p pages; touch pages/.gitkeep; rswarm up -q", "--keep-data /pages");
    other.says("rswarm up -q --keep-data /pages; rswarm up -q; rswarm exec wiki_web ls /pages", "home");
    other.says(
        "sed -i '/web:/s,volumes: .,&./more:/more\\, ,' compose.yml; rswarm up --dry-run",
        "this copy of the project",
    );
    wiki.says(
        "sed s/999/998/ compose.yml >staging.yml; rswarm up --dry-run -f staging.yml -p staging",
        "stack wiki writes",
    );
    other.refuses("cd ../..; mv wiki notes; cd notes; rswarm up", "with -p wiki");
    other.refuses("cd ../../notes; rswarm up -p notes", "rswarm down -p wiki");
    other.says("cd ../../notes; rswarm up -q -p wiki; rswarm exec wiki_web ls /pages/home /db/rows", "");
}

fn a_new_release_gets_its_own_folder_after_one_answer(cluster: &Cluster) {
    let site = Project::new(cluster, "site", "volumes: ['./app:/app']", "");
    let release = |name: &str| {
        format!("mkdir -p {name}/app; cp compose.yml {name}; cd {name}; echo {name} > app/name; rswarm up -q -p site")
    };
    let runs = |name: &str| site.says("rswarm exec site_web cat /app/name", name);
    site.says(&release("first"), "");
    site.refuses(&release("second"), "--accept-data /app");
    runs("first");
    site.says(&format!("{} --accept-data /app", release("second")), "");
    runs("second");
    site.says(&release("third"), "");
    runs("third");
}

fn an_image_moves_its_volume(cluster: &Cluster) {
    let mail = Project::new(cluster, "mail", "image: 'localhost:5999/app:${V}'", "");
    mail.says("V=1 rswarm up -q; rswarm exec mail_web touch /site/inbox", "");
    mail.says("V=1 rswarm up --dry-run", "Nothing would change");
    mail.says("V=3 rswarm up -q", "VOLUME at /moved, which starts empty; the data of /site is in");
    mail.says("rswarm exec mail_web env", "VERSION=3");
}

fn one_flag_protects_a_project(cluster: &Cluster) {
    let keys = "image: 'localhost:5999/app:${V}', volumes: ['./content:/content', '/etc/localtime:/etc/localtime:ro']";
    let blog = Project::new(cluster, "blog", keys, "  db: {<<: *base, volumes: ['db:/db']}\nvolumes: {db: {}}");
    let write = |word: &str| {
        let web = format!("rswarm exec blog_web sh -c 'echo {word} | tee /site/a /content/a'");
        blog.says(&format!("{web}; rswarm exec blog_db sh -c 'echo {word} >/db/a'"), "");
    };
    let expect = |word: &str| {
        for service in ["blog_web", "blog_db"] {
            cluster.await_running(service, 1);
        }
        blog.says(
            "rswarm exec blog_web cat /site/a /content/a; rswarm exec blog_db cat /db/a",
            &format!("{word}\n").repeat(3),
        );
    };
    blog.says(&format!("ln -s {} /run/lab/bin/restic; mkdir ../spare", restic().unwrap().display()), "");
    blog.says("rswarm backup-target create --node m1 spare $(realpath ../spare)", "");
    let table = blog.says("V=1 rswarm up -q --backup spare", "web:/site");
    assert_eq!(table.matches(" ago ").count(), 3, "{table}");

    write("posts");
    blog.refuses("mv content away; rswarm volume backup blog_folder.content", "blog/content");
    blog.says("mv away content", "");
    blog.says("echo '{services: {web: {volumes: [cache:/cache]}}, volumes: {cache: {}}}' >new.yml", "");
    blog.says("V=2 rswarm up -q -f compose.yml -f new.yml; rswarm exec blog_web env", "VERSION=2");
    write("migrated");
    blog.says("rswarm stack rollback -q --with-data --accept-data /cache blog; rswarm exec blog_web env", "VERSION=1");
    expect("posts");

    write("later");
    blog.says("rswarm stack move -q blog w1", "");
    assert_eq!(blog.says("rswarm stack data --format '{{.Node}}' blog", ""), "w1\n".repeat(3));
    expect("later");
    blog.says("sed 's,db:/db,.:/all,; s,^  db:,  tool:,' compose.yml >outer.yml", "");
    blog.refuses("V=1 rswarm up -f outer.yml", "would lack the data");
    blog.says("rswarm down; V=1 rswarm stack deploy -q -c compose.yml blog", "");
    expect("later");
}

fn a_rollback_misses_a_removed_volume(cluster: &Cluster) {
    let keys = "image: 'localhost:5999/app:${V}'";
    let forum = Project::new(cluster, "forum", keys, "  db: {<<: *base, volumes: ['db:/db']}\nvolumes: {db: {}}");
    forum.says("V=1 rswarm up -q; rswarm exec forum_db touch /db/posts; V=1 rswarm up -q --backup spare", "");
    forum.says("V=1 rswarm down; rswarm volume rm --cluster forum_db; V=2 rswarm up -q", "");
    forum.says("rswarm stack stop forum web", "");
    let advice = forum.refuses("rswarm stack rollback --with-data forum", "volume forum_db was removed");
    forum.says(&advice, "");
    assert_eq!(forum.says("V=1 rswarm compose ps --services; rswarm exec forum_db ls /db", ""), "db\nposts\n");
    forum.says("rswarm stack start forum; rswarm exec forum_web env", "VERSION=1");
}

fn a_restore_brings_removed_volumes_back(cluster: &Cluster) {
    let keys = "image: 'localhost:5999/app:1', volumes: ['db:/db', 'files:/files']";
    let atlas = Project::new(cluster, "atlas", keys, "volumes: {db: {}, files: {}}");
    atlas.says("rswarm up -q; rswarm exec atlas_web touch /db/a /files/a /site/a; rswarm up -q --backup spare", "");
    atlas.says("rswarm down -v; rswarm stack restore atlas", "using backup");
    atlas.says("sed -i s/app:1/app:2/ compose.yml; rswarm up -q; rswarm exec atlas_web rm /db/a /files/a /site/a", "");
    atlas.says("rswarm stack rollback -q --with-data atlas; rswarm exec atlas_web ls /db/a /files/a /site/a", "");
    atlas.says("rswarm stack backup atlas; rswarm stack restore --dry-run atlas", "using backup");
}

fn down_spares_a_folder_in_the_group_of_a_volume(cluster: &Cluster) {
    // A group is named after its first volume, which cannot leave it. `album` removes that volume, and `press` keeps it.
    for (name, volume, moves) in [("album", "db", true), ("press", "rows", false)] {
        let keys = format!("volumes: ['./media:/media', '{volume}:/db']");
        let project = Project::new(cluster, name, &keys, &format!("volumes: {{{volume}: {{}}}}"));
        let touch = format!("rswarm exec {name}_web touch /db/a /media/a");
        project.says(&format!("rswarm up -q; {touch}; rswarm up -q --backup spare"), "");
        let (next, files) = match moves {
            true => (format!("rswarm stack move -q {name} w1; rswarm down -v"), "/media/a\n"),
            false => (format!("rswarm down -v; ls media/a; rswarm stack restore {name}"), "/db/a\n/media/a\n"),
        };
        project.says(&format!("{next}; rswarm up -q"), "");
        assert_eq!(project.says(&format!("rswarm exec {name}_web find /db /media -type f"), ""), files);
        if moves {
            project.refuses(&format!("rswarm up -q --backup spare; rswarm stack restore {name}"), "created again");
            project.refuses(&format!("rswarm volume restore {name}_db"), "data of album_db and album_folder.media");
            project.refuses(&format!("rswarm down -v; rswarm stack restore {name}"), "created again");
        }
    }
}

fn a_stopped_project_returns_to_its_earlier_volume(cluster: &Cluster) {
    let keys = "image: 'localhost:5999/app:${V}', volumes: ['db${V}:/db']";
    let diary = Project::new(cluster, "diary", keys, "volumes: {db1: {}, db2: {}}");
    diary.says("V=1 rswarm up -q --backup spare; V=2 rswarm up -q; rswarm stack stop diary", "");
    diary.says("rswarm stack rollback -q --with-data diary", "");
    assert_eq!(diary.says("rswarm stack data -q diary | LC_ALL=C sort", ""), "db1\nweb:/site\n");
}
