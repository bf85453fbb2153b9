#!/usr/bin/env python3
"""image_server.py FOLDER [CERTIFICATE]: serves files on loopback, with ranges, and with faults.

Writes its port to FOLDER/.port and each request to FOLDER/.requests ("PATH FIRST-BYTE"). A file FOLDER/.cut with a
number makes it close the connection after as many bytes of the next image. While FOLDER/.hold exists, it stops there
instead. While FOLDER/.silent exists, it answers no request. With FOLDER/.whole it ignores ranges. Files in FOLDER/.new are published just before the next image is sent.
If FOLDER/.login exists, it has the USER:PASSWORD that each request needs. LISTEN names another address than loopback.
"""

import base64
import http.server
import os
import ssl
import sys
import time
import urllib.parse

FOLDER = os.path.abspath(sys.argv[1])
IMAGES = (".img", ".qcow2")


def control(name):
    return os.path.join(FOLDER, name)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *args):
        pass

    def first_byte(self):
        wanted = self.headers.get("Range", "")
        if os.path.exists(control(".whole")) or not wanted.startswith("bytes="):
            return 0
        return int(wanted[6:].split("-")[0])

    def is_logged_in(self):
        if not os.path.exists(control(".login")):
            return True
        with open(control(".login"), "rb") as file:
            return self.headers.get("Authorization") == "Basic " + base64.b64encode(file.read().strip()).decode()

    def do_GET(self):
        path = control(os.path.basename(urllib.parse.unquote(self.path.partition("?")[0])))
        first = self.first_byte()
        if path.endswith(IMAGES) and os.path.isdir(control(".new")):
            for name in os.listdir(control(".new")):
                os.rename(os.path.join(control(".new"), name), control(name))
            os.rmdir(control(".new"))
        with open(control(".requests"), "a", encoding="utf-8") as log:
            log.write(f"{self.path} {first}\n")
        while os.path.exists(control(".silent")):
            time.sleep(0.05)
        if not self.is_logged_in():
            self.send_error(401)
            return
        if self.path.startswith("/moved/"):
            self.send_response(302)
            self.send_header("Location", "/" + os.path.basename(self.path))
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        if not os.path.isfile(path):
            self.send_error(404)
            return
        with open(path, "rb") as file:
            content = file.read()
        if first and first >= len(content):
            self.send_error(416)
            return
        self.send_response(206 if first else 200)
        if first:
            self.send_header("Content-Range", f"bytes {first}-{len(content) - 1}/{len(content)}")
        self.send_header("Content-Length", str(len(content) - first))
        self.end_headers()
        self.send_body(path, content[first:])

    def send_body(self, path, content):
        cut = control(".cut")
        if not path.endswith(IMAGES) or not os.path.exists(cut):
            self.wfile.write(content)
            return
        with open(cut, encoding="utf-8") as file:
            length = int(file.read())
        self.wfile.write(content[:length])
        self.wfile.flush()
        if os.path.exists(control(".hold")):
            while os.path.exists(control(".hold")):
                time.sleep(0.05)
        else:
            os.remove(cut)
        self.close_connection = True


class Server(http.server.ThreadingHTTPServer):
    def handle_error(self, request, client_address):
        pass  # clients that are killed, or that refuse a certificate


server = Server((os.environ.get("LISTEN", "127.0.0.1"), 0), Handler)
server.daemon_threads = True
if len(sys.argv) > 2:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(sys.argv[2])
    server.socket = context.wrap_socket(server.socket, server_side=True)
with open(control(".port.new"), "w", encoding="utf-8") as port:
    port.write(str(server.server_address[1]))
os.rename(control(".port.new"), control(".port"))
server.serve_forever()
