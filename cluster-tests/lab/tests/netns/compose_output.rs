//! Pins what a deploy leaves on the screen of a terminal.

#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::cluster::Cluster;

use super::prepare::Project;

/// Runs a command at a terminal, and returns the lines that stay on its screen.
fn screen(project: &Project<'_>, command: &str) -> Vec<String> {
    let line = format!("TERM=xterm script -qc 'stty cols 200 rows 50; {command}' /dev/null </dev/null");
    let mut terminal = avt::Terminal::new(200, 50).unwrap();
    terminal.feed(project.says(&line, "").as_str());
    let lines = terminal.screen().text().into_iter().map(|line| line.trim_end().to_owned());
    lines.filter(|line| !line.is_empty()).collect()
}

#[test]
fn a_deploy_at_a_terminal_says_what_has_changed_and_why_it_has_failed() {
    let cluster = Cluster::new(1, 0);
    std::thread::scope(|scope| {
        scope.spawn(|| a_project(&cluster));
        scope.spawn(|| a_stack(&cluster));
    });
}

fn a_project(cluster: &Cluster) {
    let keys = "environment: [GREETING], ports: ['8080:80'], depends_on: [db]";
    let shop = Project::new(cluster, "shop", keys, "  db: {<<: *base, command: [sh, -c, '${DB:-sleep 999}']}");
    let address = format!("{}:8080/tcp", cluster.manager().address());
    assert_eq!(screen(&shop, "rswarm up"), ["db   created".to_owned(), format!("web  created   {address}")]);
    assert_eq!(screen(&shop, "rswarm up"), ["db, web unchanged"]);
    assert_eq!(screen(&shop, "rswarm compose up -d"), ["db, web unchanged"]);
    assert_eq!(
        screen(&shop, "GREETING=hello rswarm up"),
        [format!("web  recreated (GREETING changed)   {address}"), "db unchanged".into()]
    );
    shop.says("GREETING=hello rswarm up", "Updating service shop_db");
    assert_eq!(
        screen(&shop, "GREETING=hello DB=\"echo no such table; exit 1\" rswarm up"),
        [
            "db  deployed (command changed)",
            "web unchanged",
            "error: db exits with 1, and is down; its last lines:",
            "         no such table",
            "       correct compose.yml and deploy again, or go back: rswarm stack rollback shop",
        ]
    );
    assert_eq!(
        screen(&shop, "rswarm stack rollback shop"),
        ["Rolling back stack shop to deploy 2", "db  recreated (command changed)", "web unchanged"]
    );
    shop.says("sed -i 's,depends_on,volumes: [./a.conf:/a:ro]\\, &,' compose.yml; echo 1 >a.conf; rswarm up", "");
    shop.says("echo 2 >a.conf; rswarm up; rswarm stack rollback shop; echo 3 >a.conf", "");
    assert_eq!(screen(&shop, "rswarm up"), [format!("web  recreated (/a changed)   {address}"), "db unchanged".into()]);
    assert_eq!(screen(&shop, "rswarm down"), ["Removing db, web"]);
}

fn a_stack(cluster: &Cluster) {
    let blog = Project::new(cluster, "blog", "deploy: {replicas: '${COUNT:-1}'}", "");
    let deploy = "rswarm stack deploy --resolve-image never -c compose.yml blog";
    assert_eq!(screen(&blog, deploy), ["web  created"]);
    assert_eq!(screen(&blog, deploy), ["web unchanged"]);
    assert_eq!(screen(&blog, &format!("COUNT=2 {deploy}")), ["web  scaled to 2"]);
}
