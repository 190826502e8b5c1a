"""Files for builds: the usual context, and a web server on loopback with files and a git repository."""

import functools
import http.server
import os
import subprocess
import threading

URL = "http://127.0.0.1:8099"

# Creates the files that every context has. The function `archive` packs one of its folders.
FILES = """
set -e
umask 022
archive() { tar --owner 5 --group 6 --numeric-owner --sort name -cf "$1" -C dir .; }
echo a > a.txt; echo b > b.txt; echo private > private.txt; echo true > run.sh
mkdir -p dir/sub; echo in > dir/in.txt; echo deep > dir/sub/deep.txt; ln -s in.txt dir/link
chmod 600 private.txt; chmod 755 run.sh; chmod 750 dir; chmod 700 dir/sub; chown 9:9 b.txt
touch -d @1000000000 *.txt run.sh dir/in.txt dir/sub/deep.txt
"""

SERVED = """
printf 'FROM busybox:1.35\\nCOPY dir/in.txt /out\\nCMD ["cat", "/out"]\\n' > Dockerfile
git init -q -b main; git add .; git -c user.name=a -c user.email=a@example.com commit -q -m first; git clone -q --bare . app.git
tar -czf context.tar.gz Dockerfile dir
archive files.tar; echo hello > hello.txt; touch -d @1200000000 files.tar hello.txt
"""


class Handler(http.server.SimpleHTTPRequestHandler):
    """Serves files, and passes requests for a repository to git, because shallow clones need its own protocol."""

    def do_GET(self):
        if ".git/" in self.path:
            self.do_POST()
        else:
            super().do_GET()

    def do_POST(self):
        path, _, query = self.path.partition("?")
        variables = {"GIT_PROJECT_ROOT": self.directory, "GIT_HTTP_EXPORT_ALL": "1", "PATH_INFO": path, "QUERY_STRING": query}
        variables.update(REQUEST_METHOD=self.command, CONTENT_TYPE=self.headers.get("Content-Type", ""))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        answer = subprocess.run(["git", "http-backend"], input=body, env={**os.environ, **variables}, capture_output=True)
        self.wfile.write(b"HTTP/1.0 200 OK\r\n" + answer.stdout)

    def log_message(self, *_):
        pass


def serve(folder):
    """Fills a new folder, and serves it until the program ends."""
    os.mkdir(folder)
    subprocess.run(["sh", "-c", FILES + SERVED], cwd=folder, check=True)
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 8099), functools.partial(Handler, directory=folder))
    threading.Thread(target=server.serve_forever, daemon=True).start()
