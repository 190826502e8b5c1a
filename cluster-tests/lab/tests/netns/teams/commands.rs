//! The commands with which admins manage a team, and `rswarm ui`.

use rswarm_lab::cluster::must;

use super::{Team, run, sh};

/// Prints two links, the status of the first page, and the exit code after SIGTERM.
const UI: &str = r#"
    links=$(mktemp)
    echo | rswarm ui --no-open --listen 0 > "$links" &
    while [ "$(wc -l < "$links")" -lt 2 ] && kill -0 $!; do sleep 0.1; done
    cat "$links"
    curl --silent --max-time 5 --output /dev/null --write-out '%{http_code}\n' "$(head -n 1 "$links")"
    kill $!
    wait $!
    echo $?
    rm "$links"
"#;

impl Team {
    pub fn commands_manage_users_tokens_and_allowances(&self) {
        let m1 = self.cluster.host("m1");
        let has_line = |line: &str, wanted: &str| must(m1, line).lines().any(|row| row == wanted);
        sh(m1, "echo first-password | rswarm user create --role viewer:blog --password-stdin ana");
        sh(m1, "echo second-password | rswarm user passwd --password-stdin ana");
        must(m1, "role grant --user ana deployer:blog");
        must(m1, "role revoke --user ana viewer:blog");
        assert!(has_line("user ls --format {{.Name}}={{.Roles}}", "ana=deployer:blog"));
        must(m1, "user rm ana");
        assert!(!has_line("role ls --quiet", "ana"));

        must(m1, "stack allow --port 9000-9009 --port 9100 blog");
        must(m1, "stack allow --rm --port 9100 blog");
        let token = must(m1, "token create --role viewer:blog --expires 90d reader");
        let reader = |line: &str| run(m1, token.trim(), &format!("rswarm {line}"));
        let text = |line: &str| reader(line).text().unwrap().trim().to_owned();
        assert!(has_line("token ls --format {{.Name}}={{.Kind}}", "reader=token"));
        assert_eq!(text("whoami --format {{.Name}}"), "reader");
        assert_eq!(text("stack allow --quiet"), "--port=9000-9009");
        assert_eq!(text("audit --tail 1 --format {{.Action}}={{.Stack}}"), "stack.allow=blog");
        assert_eq!(text("audit --tail 0 --quiet"), "");
        assert!(!text("status").contains("not checked"));
        for (line, code) in [("token ls", 7), ("stack allow --port 1 blog", 7), ("inspect shop_web", 3)] {
            assert_eq!(reader(line).status.code(), Some(code), "{line}");
        }
        must(m1, "token rm reader");
        assert_eq!(reader("whoami").status.code(), Some(7));
        must(m1, "stack allow --rm --port 9000-9009 blog");
    }

    pub fn ui_serves_the_dashboard_until_it_is_stopped(&self) {
        let text = sh(self.cluster.host("m1"), UI);
        let lines: Vec<&str> = text.lines().collect();
        let [first, second, "200", "0"] = lines[..] else { panic!("{text}") };
        assert!(first.starts_with("http://127.0.0.1:") && first != second, "{text}");
    }
}
