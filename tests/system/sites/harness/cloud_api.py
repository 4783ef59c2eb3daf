"""A mock of a cloud's API, which runs on the router.

PUT /routes/ADDRESS/NEXT_HOP routes an address to a machine. It fails while the file `outage` exists.
"""

import subprocess
import time
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import TCPServer

# Providers take seconds, during which the new owner receives nothing for the floating address.
MOVE_S = 2


class Api(BaseHTTPRequestHandler):
    def do_PUT(self) -> None:
        if Path("outage").exists():
            self.send_error(HTTPStatus.SERVICE_UNAVAILABLE)
            return
        address, next_hop = self.path.removeprefix("/routes/").split("/")
        time.sleep(MOVE_S)
        subprocess.run(["ip", "route", "replace", address, "via", next_hop], check=True)
        self.send_response(HTTPStatus.NO_CONTENT)
        self.end_headers()


TCPServer(("", 80), Api).serve_forever()
