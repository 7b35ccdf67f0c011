"""A mock of the Python orchestrator's leadership logic: its routes, environment and stored state.

p2p_orchestrator.py --node-id NAME [--port PORT] [--state FILE]
"""

import argparse
import json
import os
import signal
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

parser = argparse.ArgumentParser()
parser.add_argument("--node-id", required=True)
parser.add_argument("--port", type=int, default=8770)
parser.add_argument("--state", default="state.json")
arguments, _ = parser.parse_known_args()
name = arguments.node_id
is_coordinator = os.environ.get("RINGRIFT_IS_COORDINATOR", "").lower() in ("true", "1", "yes")

state = {"role": "follower", "leader_id": None, "leader_term": 0}
if os.path.exists(arguments.state):
    with open(arguments.state) as file:
        state = json.load(file)


def become(leader, term):
    state.update(role="leader" if leader == name else "follower", leader_id=leader, leader_term=term)
    # The recipe kills this process, which must not leave a truncated file behind.
    temporary = f"{arguments.state}.{threading.get_ident()}"
    with open(temporary, "w") as file:
        json.dump(state, file)
    os.replace(temporary, arguments.state)


def beat():
    """A coordinator claims vacant leadership, and a worker resigns. The original does this every ten seconds."""
    while True:
        if is_coordinator and state["leader_id"] is None:
            become(name, state["leader_term"] + 1)
        if not is_coordinator and state["leader_id"] == name:
            become(None, state["leader_term"])
        time.sleep(1)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self, code, body):
        text = json.dumps(body).encode()
        self.send_response(code)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def do_GET(self):
        leads = state["role"] == "leader"
        self.respond(200, {"node_id": name, "is_leader": leads, "is_coordinator": is_coordinator, **state})

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])) or "{}")
        if self.path == "/election/reset":
            become(None, state["leader_term"])
            self.respond(200, {"status": "reset"})
        elif self.path == "/election/force_leader" and request.get("leader_id"):
            leader, term = request["leader_id"], int(request.get("leader_term", 0))
            become(leader, max(term, state["leader_term"] + 1) if leader == name else term)
            self.respond(200, {"status": "leader_forced" if leader == name else "leader_accepted"})
        else:
            self.respond(400, {"error": "leader_id required"})

    def log_message(self, *_):
        pass


# The original takes almost a minute to exit.
signal.signal(signal.SIGTERM, signal.SIG_IGN)
server = ThreadingHTTPServer(("", arguments.port), Handler)
threading.Thread(target=beat, daemon=True).start()
server.serve_forever()
