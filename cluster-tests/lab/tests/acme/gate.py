"""HTTPS proxy in front of Pebble. It withholds chosen answers, so that a test can kill the leader at an exact step.

Usage: gate.py FOLDER. If FOLDER has a file `hold-STEP`, the next successful request whose path starts with /STEP is
carried out but never answered, and `held-STEP` gets the client's address. `requests` lists all successful POST requests.
"""

import http.client
import http.server
import os
import ssl
import sys

os.chdir(sys.argv[1])


class Gate(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def forward(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        pebble = http.client.HTTPSConnection("ca.lab.test", 14000, context=ssl.create_default_context(cafile="ca.crt"))
        pebble.request(self.command, self.path, body, dict(self.headers))
        answer = pebble.getresponse()
        content = answer.read()
        step = self.path.split("/")[1]
        if self.command == "POST" and answer.status < 300:
            with open("requests", "a") as log:
                print(step, file=log)
            if os.path.exists(f"hold-{step}"):
                with open(f"hold-{step}", "w") as held:
                    held.write(self.client_address[0])
                os.rename(f"hold-{step}", f"held-{step}")
                self.close_connection = True
                self.rfile.read()
                return
        self.send_response_only(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_HEAD = do_POST = forward


server = http.server.ThreadingHTTPServer(("", 443), Gate)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("ca.crt", "ca.key")
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
