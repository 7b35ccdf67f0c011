"""The Python client against a scripted node, for replies and timings that a real one cannot produce on demand.

python_lock.rs runs this file in a network namespace of its own.
"""

import contextlib
import errno
import http.server
import json
import os
import pathlib
import socket
import subprocess
import sys
import threading
import time
import unittest
import unittest.mock

from leadership import Lock, LockError, _Timing

HELD = {"state": "held", "term": 1, "error_code": "HELD", "error": "b holds x"}
FREE = {"state": "free", "term": 1}
VECTORS = pathlib.Path(__file__).parents[3] / "client/src/session/timing.json"


def grant(ttl, **fields):
    return {"state": "yours", "term": 1, "token": 7, "seconds_left": ttl, "ttl_seconds": ttl, **fields}


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)


@contextlib.contextmanager
def node(script):
    """Serves `script(request, number)` and yields the port and the list of requests."""
    requests = []

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if "Authorization" in self.headers:
                request["authorization"] = self.headers["Authorization"]
            requests.append(request)
            reply = FREE if request.get("ended") else script(request, len(requests) - 1)
            body = json.dumps(reply).encode()
            with contextlib.suppress(OSError):
                self.send_response(409 if "error" in reply else 200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.server_port, requests
        server.shutdown()


class Protocol(unittest.TestCase):
    def test_invalid_arguments(self):
        for name in ["", "a?x", "a#1", "a/b", "-a", "..", "a b", "a\n", "é", "a" * 64]:
            self.assertRaisesRegex(ValueError, "invalid lock name", Lock, name)
        nan = float("nan")
        for options in [{"ttl": 1.9}, {"ttl": 3601}, {"ttl": nan}, {"ttl": 5, "grace": 5}, {"grace": -1}, {"wait": -1}]:
            self.assertRaises(ValueError, Lock, "x", **options)
        self.assertIsNone(Lock("a" * 63, ttl=2, grace=0, wait=0).token())

    def test_timing_matches_the_shared_vectors(self):
        for vector in json.loads(VECTORS.read_text()):
            ttl, grace = vector["options"].get("ttl"), vector["options"].get("grace")
            timing = _Timing.of(vector["response"], grace)
            durations = ["renewal_interval", "grace", "stop_after", "max_outage"]
            actual = {name: round(getattr(timing, name), 3) for name in durations}
            actual["is_usable"] = timing.is_usable(vector.get("elapsed", 0), vector.get("long_poll", False))
            actual["warns"] = timing.grace_leaves_no_margin(ttl, grace)
            self.assertEqual(actual, vector["expected"], vector["name"])

    def test_grace_longer_than_the_grant_keeps_the_token_and_warns_once(self):
        with node(lambda *_: grant(900, seconds_left=882)) as (port, requests), self.assertLogs() as logs:
            with Lock("x", port=port, ttl=900, grace=890, wait=0) as lock:
                wait_until(lambda: lock.token() is None or len(requests) > 1)
                self.assertEqual(lock.token(), 7)
        self.assertEqual(len(logs.output), 1)
        self.assertIn("raise or omit `ttl`", logs.output[0])

    def test_waiter_long_polls(self):
        with node(lambda _, number: HELD if number < 2 else grant(15)) as (port, requests), Lock("x", port=port):
            pass
        self.assertEqual([request.get("wait_seconds") for request in requests[:3]], [0, 60, 60])
        self.assertEqual(len({request["attempt"] for request in requests}), 1)
        self.assertTrue(requests[-1]["ended"])

    @unittest.mock.patch("leadership._MIN_BACKOFF", 0.01)
    def test_late_grants_are_released_once_another_client_waits(self):
        def script(_, number):
            return grant(4, seconds_left=0, yields=number == 2) if number < 3 else grant(15)

        with node(script) as (port, requests), self.assertLogs() as logs, Lock("x", port=port) as lock:
            self.assertEqual(lock.token(), 7)
        self.assertEqual([request.get("late") for request in requests[:5]], [None, True, True, None, None])
        self.assertTrue(requests[3]["ended"])
        self.assertNotEqual(requests[3]["attempt"], requests[4]["attempt"])
        self.assertIn("too slow", logs.output[0])

    def test_giving_up_cancels_the_wait(self):
        with node(lambda *_: HELD) as (port, requests):
            self.assertRaisesRegex(TimeoutError, "b holds x", Lock("x", port=port, wait=0).__enter__)
        self.assertEqual([request.get("ended") for request in requests], [None, True])

    def test_interrupted_acquisition_does_not_retry_its_release(self):
        failures = [KeyboardInterrupt, ConnectionRefusedError, ConnectionRefusedError]
        with unittest.mock.patch("leadership._Connection.call", side_effect=failures) as call:
            self.assertRaises(KeyboardInterrupt, Lock("x").acquire)
        self.assertEqual(call.call_count, 2)

    def test_release_gives_up_if_the_node_stays_down(self):
        with node(lambda *_: grant(3600)) as (port, _):
            lock = Lock("x", port=port)
            lock.acquire()
        started = time.monotonic()
        with unittest.mock.patch("leadership._RELEASE_RETRY", 1.0):
            lock.release()
        self.assertTrue(0.5 < time.monotonic() - started < 30)

    def test_limit_fails_immediately(self):
        with node(lambda *_: {"state": "refused", "error_code": "TOO_MANY", "error": "full"}) as (port, _):
            with self.assertRaisesRegex(LockError, "full") as caught:
                Lock("x", port=port).__enter__()
        self.assertEqual(caught.exception.code, "TOO_MANY")

    def test_no_wait_outlasts_settling_but_not_quarantine(self):
        def unsettled(code):
            return lambda _, number: grant(15) if number else {"state": "unsettled", "error_code": code, "error": code}

        with node(unsettled("UNSETTLED")) as (port, _), Lock("x", port=port, wait=0) as lock:
            self.assertEqual(lock.token(), 7)
        with node(unsettled("QUARANTINED")) as (port, _), self.assertLogs():
            self.assertRaisesRegex(TimeoutError, "QUARANTINED", Lock("x", port=port, wait=0).__enter__)

    def test_grant_shortened_by_the_wait_is_refreshed(self):
        replies = [HELD, grant(2, seconds_left=0.7)]
        with node(lambda _, number: replies[number] if number < 2 else grant(2)) as (port, requests):
            with Lock("x", port=port, ttl=2):
                pass
        self.assertEqual([request.get("wait_seconds") for request in requests[:3]], [0, 60, 0])

    def test_new_leader_gets_its_term(self):
        def script(request, number):
            if request.get("term") == 1:
                return {"state": "new_leader", "term": 2}
            return grant(2, term=2 if number else 1)

        with node(script) as (port, requests), Lock("x", port=port, ttl=2):
            wait_until(lambda: len(requests) > 2)
        self.assertEqual([(r.get("term"), r["ttl_seconds"]) for r in requests[:3]], [(None, 2), (1, 2), (2, 2)])

    def test_lost_lock_stops_immediately(self):
        for reply in [FREE, HELD, grant(3600, yields=True)]:
            with node(lambda _, number, reply=reply: reply if number else grant(2, seconds_left=3600)) as (port, _):
                with Lock("x", port=port) as lock:
                    wait_until(lambda lock=lock: lock.token() is None)

    def test_expired_lock_ignores_late_reply(self):
        replied = threading.Event()

        def script(_, number):
            if number:
                time.sleep(2.2)
                replied.set()
            return grant(3600 if number else 2)

        with node(script) as (port, requests), Lock("x", port=port, ttl=2) as lock:
            replied.wait()
            wait_until(lambda: not any(thread.name == "lock x" for thread in threading.enumerate()))
            self.assertIsNone(lock.token())
            self.assertEqual(len(requests), 2)

    def test_acquire_returns_true(self) -> None:
        with node(lambda *_: grant(15)) as (port, _):
            lock = Lock("x", port=port)
            result = lock.acquire()
            lock.release()
        self.assertIs(result, True)

    def test_tcp_is_used_where_unix_sockets_are_forbidden(self) -> None:
        class RestrictedSocket(socket.socket):
            def __init__(self, family: int = socket.AF_INET, *args: int, **kwargs: int) -> None:
                if family == socket.AF_UNIX:
                    raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
                super().__init__(family, *args, **kwargs)

        with node(lambda *_: grant(15)) as (port, _), unittest.mock.patch("socket.socket", RestrictedSocket):
            with Lock("x", port=port) as lock:
                self.assertEqual(lock.token(), 7)

    def test_forked_child_does_not_release(self):
        with node(lambda *_: grant(15)) as (port, requests), Lock("x", port=port) as lock:
            child = os.fork()
            if child == 0:
                lock.__exit__(None, None, None)
                os._exit(0)
            os.waitpid(child, 0)
            self.assertFalse(any(request.get("ended") for request in requests))


class ForeignSocket(unittest.TestCase):
    """Needs root."""

    def test_socket_of_another_user_receives_nothing(self):
        with node(lambda *_: grant(15)) as (port, _), socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"\0ringrift-p2p/{port}")
            os.seteuid(65534)
            listener.listen()
            os.seteuid(0)
            with Lock("x", port=port) as lock:
                self.assertEqual(lock.token(), 7)
            listener.settimeout(5)
            with listener.accept()[0] as connection:
                self.assertEqual(connection.recv(1), b"")

    def test_token_goes_only_to_a_known_listener(self):
        for owner, node_user, expected in [(0, "", "Bearer t"), (4242, "", None), (4242, "4242", "Bearer t")]:
            variables = {"RINGRIFT_CLUSTER_AUTH_TOKEN": "t", "RINGRIFT_NODE_USER": node_user}
            os.seteuid(owner)
            with node(lambda *_: grant(15)) as (port, requests), unittest.mock.patch.dict(os.environ, variables):
                os.seteuid(0)
                with Lock("x", port=port) as lock:
                    self.assertEqual(lock.token(), 7)
            self.assertEqual({request.get("authorization") for request in requests}, {expected})

    def test_socket_of_an_unmapped_user_receives_nothing(self):
        """In a user namespace without a mapping, the listener appears to have the client's own UID."""
        with node(lambda *_: grant(15)) as (port, _), socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"\0ringrift-p2p/{port}")
            listener.listen()
            program = f"import leadership; leadership.Lock('x', port={port}).acquire()"
            subprocess.run(["unshare", "--user", sys.executable, "-B", "-c", program], check=True)
            listener.settimeout(5)
            with listener.accept()[0] as connection:
                self.assertEqual(connection.recv(1), b"")


if __name__ == "__main__":
    unittest.main()
