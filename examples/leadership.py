"""Leader election and distributed locks for Python programs, through the local ringrift-p2p node.

This module needs only the standard library. Install it with pip, which names it `ringrift_client`, or copy
examples/leadership.py next to your program and import `leadership` instead.

    from ringrift_client import Leadership, Lock

    leadership = Leadership()
    while True:
        token = leadership.wait()       # returns when this machine is the leader
        while leadership.token() == token:
            do_some_work(token)         # have your storage reject tokens below the highest it has seen

    with Lock("backup") as lock:        # one holder in the whole cluster
        while (token := lock.token()) is not None:
            do_some_work(token)

To run a whole program in one place, `ringrift-p2p exec -- python3 worker.py` (on the leader) and
`ringrift-p2p lock backup -- python3 backup.py` need no client library.
"""

from __future__ import annotations

import contextlib
import http.client
import ipaddress
import json
import logging
import math
import os
import pwd
import re
import secrets
import socket
import struct
import sys
import threading
import time
from typing import Any, NamedTuple

__all__ = ["Leadership", "Lock", "LockError"]

_log = logging.getLogger(__name__)

_TOKEN_VARIABLE = "RINGRIFT_CLUSTER_AUTH_TOKEN"
_TOKEN_FILE_VARIABLE = "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE"
_SERVICE_ENVIRONMENT = "/etc/default/ringrift-p2p"
_SERVICE_USER = "ringrift-p2p"
_USER_VARIABLE = "RINGRIFT_NODE_USER"
_STATE_DIRECTORY = "/var/lib/ringrift-p2p"  # systemd gives it to whichever account runs the service
_CONTAINER_UID = 8770

# Durations are in seconds.
_MIN_TTL = 2.0
_MAX_TTL = 3600.0
_DEFAULT_GRACE = 2.0
_STOP_MARGIN = 0.1  # the grace period ends this long before the lock expires
_FAILOVER = 10.0  # the outage that a holder with the default TTL survives
_LONG_POLL = 60.0
_MIN_BACKOFF = 5.0  # after releasing a lock whose grants arrive too late
_MAX_BACKOFF = 60.0
_LEADER_TIMEOUT = 5.0  # how long the node keeps trying to reach a leader for one request
_NODE_TIMEOUT = 2.0  # how much longer we wait for the node itself
_RELEASE_RETRY = 5.0  # long enough for the node to restart
_RETRY_DELAY = 0.1


class LockError(RuntimeError):
    """A lock request was refused, and repeating it would not help.

    `code` is the node's error code, such as `TOO_MANY`, or None if the error was detected locally.
    """

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code


def _now() -> float:
    # Leases keep running while this machine is suspended, so the clock must too.
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def _find_admin_token() -> str | None:
    """Looks up the admin token in the same places and order as the command line."""
    token = _token_from_variables(dict(os.environ))
    in_home = os.path.join(os.environ.get("HOME", ""), ".ringrift/cluster_auth_token")
    # A home directory that this user cannot enter, as under ProtectHome=, counts as having no token.
    if token is None and os.path.isabs(in_home) and os.path.exists(in_home):
        token = _read_token(in_home)
    return token or _token_from_variables(_service_environment())


def _token_from_variables(variables: dict[str, str]) -> str | None:
    token, path = (variables.get(name, "").strip() for name in (_TOKEN_VARIABLE, _TOKEN_FILE_VARIABLE))
    if token:
        return _parse_token(token, _TOKEN_VARIABLE)
    return _read_token(path.strip("\"'")) if path else None


def _service_environment() -> dict[str, str]:
    """Returns the variables of the node's systemd unit, or none if this user cannot read them."""
    try:
        with open(_SERVICE_ENVIRONMENT, encoding="utf-8-sig", errors="replace") as file:
            assignments = [line.partition("=") for line in file]
    except OSError:
        return {}
    return {name.strip(): _unquote(value.strip()) for name, _, value in assignments}


def _unquote(value: str) -> str:
    """Removes quotes and backslash escapes as systemd does for an EnvironmentFile."""
    if len(value) >= 2 and value[0] == value[-1] == "'":
        return value[1:-1]
    if len(value) >= 2 and value[0] == value[-1] == '"':
        return re.sub(r'\\(["\\`$])', r"\1", value[1:-1])
    return re.sub(r"\\(.)", r"\1", value)


def _read_token(path: str) -> str:
    try:
        with open(path, "rb") as file:
            data = file.read(4096)
    except OSError as error:
        raise LockError(f"cannot read the admin token in {path}: {error.strerror}") from error
    encoding = "utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig"
    return _parse_token(data.decode(encoding, errors="replace"), path)


def _parse_token(text: str, source: str) -> str:
    lines = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]
    token = lines[0] if len(lines) == 1 else text.strip()
    if not re.fullmatch(r"[!-~]{1,512}", token):
        raise LockError(f"invalid admin token in {source}: expected one word of 1 to 512 visible ASCII characters")
    return token


def _socket_name(host: str, port: int) -> str | None:
    """Returns the name of the abstract Unix socket of a node on a loopback address."""
    try:
        address = ipaddress.ip_address("127.0.0.1" if host == "localhost" else host)
    except ValueError:
        return None
    if not address.is_loopback:
        return None
    if str(address) in ("127.0.0.1", "::1"):
        return f"\0ringrift-p2p/{port}"
    return f"\0ringrift-p2p/{address}:{port}"


def _may_be_unmapped(uid: int) -> bool:
    """Returns whether `uid` is the one that the kernel reports for every user outside this user namespace."""
    overflow_uid, mapped = 65534, 0
    with contextlib.suppress(OSError, ValueError), open("/proc/sys/kernel/overflowuid") as file:
        overflow_uid = int(file.read())
    with contextlib.suppress(OSError, ValueError, IndexError), open("/proc/self/uid_map") as file:
        mapped = sum(int(line.split()[2]) for line in file)
    return uid == overflow_uid and mapped < 2**32 - 1


def _may_run_node(uid: int) -> bool:
    """Returns whether a listener of this user is taken to be the node. The Rust client has the same rules."""
    if _may_be_unmapped(uid):
        return False
    configured = os.environ.get(_USER_VARIABLE, "").strip().strip("\"'")
    if uid in (0, os.geteuid()) or configured == str(uid):
        return True
    with contextlib.suppress(OSError):
        if os.stat(_STATE_DIRECTORY).st_uid == uid:
            return True
    try:
        return pwd.getpwuid(uid).pw_name in (_SERVICE_USER, configured)
    except KeyError:
        return uid == _CONTAINER_UID


def _canonical_ip(ip: str | bytes) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    address = ipaddress.ip_address(ip)
    return getattr(address, "ipv4_mapped", None) or address


def _tcp_listeners(port: int) -> list[tuple[ipaddress.IPv4Address | ipaddress.IPv6Address, int]]:
    """Returns the address and the owner of each listener on a port."""
    listeners = []
    for name in ("tcp", "tcp6"):
        with contextlib.suppress(OSError), open(f"/proc/thread-self/net/{name}") as table:
            next(table)
            for row in map(str.split, table):
                # The kernel lists the listeners first, and prints addresses as words in the machine's byte order.
                if row[3] != "0A":
                    break
                ip, _, hex_port = row[1].partition(":")
                if int(hex_port, 16) == port:
                    packed = b"".join(struct.pack("I", int(word, 16)) for word in re.findall(".{8}", ip))
                    listeners.append((_canonical_ip(packed), int(row[7])))
    return listeners


class _Connection(http.client.HTTPConnection):
    """A persistent connection to a node, over its Unix socket if possible. It reconnects after an error.

    While the node is down, any local user can bind its port or the name of its socket. The admin token is therefore
    withheld from a local listener whose owner is not known to run the node, and `withheld` says why.
    """

    def __init__(self, host: str, port: int, admin_token: str | None = None) -> None:
        super().__init__(host, port)
        self._token = admin_token
        self.withheld: str | None = None

    def connect(self) -> None:
        self.withheld = None
        if sys.platform == "linux" and self._connect_unix():
            return
        if sys.platform == "linux" and self._token:
            self._connect_tcp_checked()
        else:
            super().connect()

    def _connect_unix(self) -> bool:
        name = _socket_name(self.host, int(self.port))
        if name is None:
            return False
        try:
            unix = socket.socket(socket.AF_UNIX)
        except OSError:
            # A sandbox may forbid Unix sockets, as systemd's RestrictAddressFamilies= does.
            return False

        credentials = struct.Struct("iII")
        with contextlib.suppress(OSError):
            unix.settimeout(self.timeout)
            unix.connect(name)
            _, uid, _ = credentials.unpack(unix.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size))
            if _may_run_node(uid):
                self.sock = unix
                return True
        unix.close()
        return False

    def _connect_tcp_checked(self) -> None:
        # The port may change hands at any moment, so it must have the same owner before and after.
        before = _tcp_listeners(int(self.port))
        super().connect()
        peer = _canonical_ip(self.sock.getpeername()[0].partition("%")[0])
        if not peer.is_loopback:
            return
        owners, owners_after = (
            {uid for ip, uid in listeners if ip == peer or ip.is_unspecified}
            for listeners in (before, _tcp_listeners(int(self.port)))
        )
        owner = owners.pop() if len(owners) == 1 and owners == owners_after else None
        if owner is None or _may_be_unmapped(owner):
            self.withheld = "the owner of the listener cannot be identified; use the node's own address"
        elif not _may_run_node(owner):
            self.withheld = f"the listener belongs to user {owner}; if it is the node, set {_USER_VARIABLE}={owner}"

    def call(
        self, path: str, timeout: float, body: dict[str, Any] | None = None
    ) -> tuple[http.client.HTTPResponse, dict[str, Any]]:
        """Sends a GET, or a POST if there is a body. Returns the response and its JSON, or raises OSError."""
        self.timeout = timeout
        try:
            if self.sock is None:
                self.connect()
            self.sock.settimeout(timeout)
            headers = {"Authorization": f"Bearer {self._token}"} if self._token and not self.withheld else {}
            if body is None:
                self.request("GET", path, headers=headers)
            else:
                # A node that refuses the headers replies and closes without reading the body.
                with contextlib.suppress(BrokenPipeError):
                    self.request("POST", path, json.dumps(body), headers)
            response = self.getresponse()
            content = json.loads(response.read())
            if not isinstance(content, dict):
                raise ValueError("expected a JSON object")
        except BaseException as error:
            # A late response must not be mistaken for the response to the next request.
            self.close()
            if isinstance(error, (http.client.HTTPException, ValueError)):
                raise OSError(f"invalid response from {self.host}:{self.port}: {error}") from error
            raise
        return response, content

    def interrupt(self) -> None:
        """Makes a call that is blocked in another thread fail."""
        sock = self.sock
        if sock is not None:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)


class Leadership:
    """Tracks in a background thread whether the node on this machine is the leader.

    Create it after any fork, because a child does not inherit the thread. All processes on the leader get the same
    token.
    """

    def __init__(self, host: str = "localhost", port: int = 8770) -> None:
        self._connection = _Connection(host, port)
        self._lease: tuple[int | None, float] = (None, 0.0)  # the token and its deadline
        self._changed = threading.Condition()
        self._pid = os.getpid()
        threading.Thread(target=self._follow, name="leadership", daemon=True).start()

    def token(self) -> int | None:
        """Returns the fencing token while this machine is the leader, otherwise None. Never blocks.

        Every later leader has a higher token. At a planned handover, a busy program can still get the old token after
        the next leader has started.
        """
        self._warn_if_forked()
        token, deadline = self._lease
        return token if _now() < deadline else None

    def wait(self, leads: bool = True, timeout: float | None = None) -> int | None:
        """Waits until this machine is the leader, or with `leads=False` until it is not. Returns `token()`."""
        end = None if timeout is None else _now() + timeout
        with self._changed:
            while True:
                token = self.token()
                remaining = 1.0 if end is None else end - _now()
                if (token is not None) == leads or remaining <= 0:
                    return token
                # A lease can expire without a notification.
                self._changed.wait(remaining if leads else min(remaining, 0.05))

    def _warn_if_forked(self) -> None:
        # Raising would break a short-lived child, for which the inherited lease suffices. A new thread would break a
        # child that must stay single-threaded, such as one that calls unshare(2).
        pid = os.getpid()
        if pid != self._pid:
            self._pid = pid
            _log.warning("this Leadership was created before a fork and is no longer updated; create it after the fork")

    def _set(self, token: int | None, deadline: float) -> None:
        with self._changed:
            self._lease = (token, deadline)
            self._changed.notify_all()

    def _follow(self) -> None:
        while True:
            try:
                # The lease counts from the request, so a slow response can only shorten it.
                sent = _now()
                term, token, remaining = self._get("/leader", 0)
                self._set(token, sent + remaining)
                # This long poll returns early when the leader changes.
                wait = remaining / 3 if token is not None else 10
                self._get(f"/leader?wait={wait:.3f}&after={term}", wait)
            except (TimeoutError, socket.timeout):  # distinct before Python 3.10
                # The node hangs, but no other node can become leader before its lease expires.
                pass
            except (OSError, ValueError, KeyError, TypeError):
                # The node is gone, and its next process may give up the lease early.
                self._set(None, 0.0)
                time.sleep(_RETRY_DELAY)

    def _get(self, path: str, wait: float) -> tuple[int, int | None, float]:
        """Returns the leader's term and, on the leader, the token and the rest of the lease."""
        response, leader = self._connection.call(path, wait + _NODE_TIMEOUT)
        term = leader["term"] if leader["leader_id"] is not None else 0
        if response.status != 200:
            return term, None, 0.0
        return term, int(response.headers["X-Leader-Term"]), int(response.headers["X-Lease-Remaining-Ms"]) / 1000


class Lock:
    """A distributed lock that is renewed in a background thread.

    Use it in a `with` block, or call `acquire()` and `release()`. Call `token()` before each unit of work, and
    release the lock when it returns None.

    Args:
        name: 1 to 63 letters, digits, `.`, `_` and `-`, starting with a letter or digit.
        host: The address of the node on this machine.
        port: Its HTTP port.
        ttl: Seconds for which the lock outlives its last renewal, from 2 to 3600. By default the leader
            chooses one that leaves time for a failover and for `grace`.
        grace: Seconds that the program needs to stop: `token()` returns None this long before the lock
            expires. Must be less than `ttl`. Defaults to 2, or to a quarter of `ttl` if that is less. It is
            shortened if it would leave no time for two renewals.
        wait: Seconds to wait for the lock. 0 fails if the lock is held; None waits indefinitely.

    Raises:
        ValueError: An argument is invalid.
        TimeoutError: On acquiring, if the lock was not acquired within `wait`.
        LockError: On acquiring, if the node refuses the request or the admin token is unusable.
        OSError: On acquiring, if the node does not respond to the first request. Later failures are retried.
    """

    def __init__(
        self,
        name: str,
        host: str = "localhost",
        port: int = 8770,
        *,
        ttl: float | None = None,
        grace: float | None = None,
        wait: float | None = None,
    ) -> None:
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", str(name)):
            raise ValueError(
                f"invalid lock name {name!r}: expected 1 to 63 letters, digits, '.', '_' and '-', "
                "starting with a letter or digit"
            )
        if ttl is not None and not _MIN_TTL <= ttl <= _MAX_TTL:
            raise ValueError(f"ttl must be between {_MIN_TTL:g} and {_MAX_TTL:g} seconds, got {ttl}")
        if grace is not None and not 0 <= grace < (ttl or _MAX_TTL):
            raise ValueError(f"grace must be at least 0 and less than the TTL, got {grace}")
        if wait is not None and not wait >= 0:
            raise ValueError(f"wait must be at least 0 seconds, got {wait}")
        self._name, self._host, self._port = name, host, port
        self._ttl, self._grace, self._wait = ttl, grace, wait
        self._attempt: _Attempt | None = None

    def token(self) -> int | None:
        """Returns the fencing token, or None if the program must stop its work. Never blocks.

        None means that the lock is about to expire, was lost, or is being moved to another machine. Once it
        has returned None, it does so until the lock is released. Every later holder has a higher token.
        """
        attempt = self._attempt
        return None if attempt is None else attempt.token()

    def acquire(self) -> bool:
        """Blocks until the lock is acquired, and returns True. The class documentation lists the exceptions."""
        attempt = _Attempt(self._name, self._host, self._port, self._ttl, self._grace)
        attempt.acquire(self._wait)
        self._attempt = attempt
        return True

    def release(self) -> None:
        """Releases the lock. Does nothing if it has not been acquired.

        Retries for five seconds if the node does not respond, as during a restart. After that, the lock expires.
        """
        attempt, self._attempt = self._attempt, None
        if attempt is not None:
            attempt.release()

    def __enter__(self) -> Lock:
        self.acquire()
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class _Timing(NamedTuple):
    """The deadlines of a grant, counted from its request so that a slow response can only shorten them.

    The Rust client follows the same rules. Both are tested against client/src/session/timing.json.
    """

    length: float
    ttl: float
    renewal_interval: float
    grace: float
    max_outage: float  # the longest interruption of renewals that does not stop the work

    @classmethod
    def of(cls, grant: dict[str, Any], grace: float | None) -> _Timing:
        length = grant["seconds_left"]
        ttl = grant["ttl_seconds"]
        if grace is None:
            grace = min(_DEFAULT_GRACE, ttl / 4)
        # The length of a grant that was waited for includes the wait.
        usable = min(length, ttl) - _STOP_MARGIN
        # Leave time for two renewals. Otherwise a healthy holder would be told to stop between two of them.
        interval = min(max(ttl / 20, 0.1), 1.0)
        grace = min(grace, max(0.0, usable - 2 * interval))
        return cls(length, ttl, interval, grace, max(0.0, usable - grace - interval))

    @property
    def stop_after(self) -> float:
        return self.length - _STOP_MARGIN - self.grace

    def is_usable(self, elapsed: float, long_poll: bool) -> bool:
        """Returns whether enough of a first grant is left to start work.

        A grant to a queued request is provisional, and may be much shorter than the TTL.
        """
        return elapsed < self.stop_after and (not long_poll or self.length - elapsed >= 0.9 * self.ttl)

    def grace_leaves_no_margin(self, ttl: float | None, grace: float | None) -> bool:
        """Returns whether the requested grace period is long, and leaves too little of the TTL for a failover."""
        cannot_grow = ttl is not None or self.ttl >= _MAX_TTL
        return (grace or 0) >= _FAILOVER and cannot_grow and self.max_outage < _FAILOVER


class _Attempt:
    """One acquisition of a lock, from its first request to its release."""

    def __init__(self, name: str, host: str, port: int, ttl: float | None, grace: float | None) -> None:
        self._name = name
        self._admin_token = _find_admin_token()
        self._connection = _Connection(host, port, self._admin_token)
        # Not from `random`: programs that seed it identically would share one attempt, and so the lock.
        self._id = secrets.randbits(53)
        self._pid = os.getpid()
        options = {"ttl_seconds": ttl, "grace_seconds": grace}
        self._options = {key: value for key, value in options.items() if value is not None}
        self._ttl, self._grace = ttl, grace
        self._warnings: set[str] = set()

        self._term = 0
        self._token: int | None = None
        self._deadline = 0.0  # when another holder may start
        self._stop_at = 0.0  # the deadline less the grace period
        self._renew_at = 0.0
        self._backoff = 0.0
        self._stopping = False
        self._released = threading.Event()

    def token(self) -> int | None:
        if _now() >= self._stop_at:
            self._stopping = True
        return None if self._stopping else self._token

    def acquire(self, wait: float | None) -> None:
        try:
            self._wait_for_grant(wait)
            threading.Thread(target=self._keep_renewing, name=f"lock {self._name}", daemon=True).start()
        except BaseException:
            # A grant may be on its way, for example when Ctrl-C interrupts the wait.
            self._connection.close()
            self._send_release(timeout=0)
            raise

    def release(self) -> None:
        self._stopping = True
        # A forked child that leaves the block must not release its parent's lock.
        if os.getpid() != self._pid:
            return
        self._released.set()
        self._connection.interrupt()

        # Once the lock has expired, a retry would gain nothing.
        give_up_at = min(_now() + _RELEASE_RETRY, self._deadline)
        timeout = _LEADER_TIMEOUT
        while not self._send_release(timeout):
            timeout = give_up_at - _now() - _RETRY_DELAY
            if timeout <= 0:
                return
            time.sleep(_RETRY_DELAY)

    def _wait_for_grant(self, wait: float | None) -> None:
        started = _now()
        give_up_at = started + (math.inf if wait is None else wait)
        poll, is_first = 0.0, True
        is_granted = is_late = False
        while True:
            sent = _now()
            timeout = min(max(give_up_at - sent - poll, 1.0), _LEADER_TIMEOUT) if wait else _LEADER_TIMEOUT
            try:
                late = {"late": True} if is_late else {}
                reply = self._post(self._connection, timeout, wait_seconds=poll, waited_seconds=sent - started, **late)
            except OSError as error:
                if is_first:
                    raise
                reply = {"error": f"the node is not responding: {error}"}
            state, code = reply.get("state"), reply.get("error_code", "")
            reason = reply.get("error", "no grant arrived in time")

            if state and state != "yours":
                is_granted = is_late = False
            if state == "yours":
                # After a late grant, `yields` only means that another client is waiting.
                has_waiter = is_late and reply.pop("yields", False)
                if _Timing.of(reply, self._grace).is_usable(_now() - sent, long_poll=poll > 0):
                    self._accept(sent, reply)
                    return
                # The first grant to a queued request needs a confirmation however fast the link is.
                is_granted, is_late = True, is_granted or poll == 0
                if has_waiter:
                    self._back_off(give_up_at)
                    started, is_granted, is_late = _now(), False, False
                elif poll > 0:
                    # An immediate request confirms the grant, and gets the full TTL.
                    poll = 0.0
                    continue
            elif code == "QUARANTINED":
                self._warn_once(code, reason)
            elif state == "refused":
                raise LockError(f"cannot acquire lock {self._name}: {reason}", code)

            remaining = give_up_at - _now()
            if wait == 0 and state in ("free", "unsettled") and code != "QUARANTINED":
                # Nobody is known to hold the lock, and the leader will decide within seconds.
                remaining = 1.0
            if remaining <= 0:
                raise TimeoutError(f"lock {self._name} was not acquired within {wait:g} s: {reason}")
            if not is_first:
                time.sleep(max(0.0, sent + _RETRY_DELAY - _now()))
            poll, is_first = (0.0 if state == "yours" else min(remaining, _LONG_POLL)), False

    def _back_off(self, give_up_at: float) -> None:
        """Releases a lock whose grants arrive too late to be used, and stays out of its queue for a while."""
        self._send_release(timeout=0)
        self._id = secrets.randbits(53)
        self._warn_once("late", "released to another client, because the round trip is too slow for the TTL")
        self._backoff = min(max(2 * self._backoff, _MIN_BACKOFF), _MAX_BACKOFF)
        time.sleep(max(0.0, min(self._backoff, give_up_at - _now())))

    def _keep_renewing(self) -> None:
        started = _now()
        with contextlib.closing(self._connection):
            while not self._released.wait(max(0.0, self._renew_at - _now())) and _now() < self._deadline:
                self._renew(started)

    def _renew(self, started: float) -> None:
        sent, term = _now(), self._term
        self._renew_at = sent + _RETRY_DELAY
        try:
            reply = self._post(
                self._connection, _LEADER_TIMEOUT, token=self._token, term=term, worked_seconds=sent - started
            )
        except LockError as error:
            self._warn_once("refused", str(error))
            return
        except OSError:
            return
        state = reply.get("state")
        # A lock that has expired stays expired, whatever a late reply says.
        if state == "yours" and reply["token"] == self._token and _now() < self._deadline:
            self._accept(sent, reply)
        elif state == "new_leader" and reply["term"] != term:
            self._term, self._renew_at = reply["term"], sent
        elif state in ("free", "held", "yours"):
            self._deadline = self._stop_at = 0.0

    def _accept(self, sent: float, grant: dict[str, Any]) -> None:
        timing = _Timing.of(grant, self._grace)
        if timing.grace_leaves_no_margin(self._ttl, self._grace):
            remedy = "shorten `grace`" if timing.ttl >= _MAX_TTL else "raise or omit `ttl`"
            self._warn_once(
                "margin",
                f"a TTL of {timing.ttl:g} s with a grace period of {timing.grace:g} s tolerates an outage of only "
                f"{timing.max_outage:.1f} s, so a leader failure may stop the work; {remedy}",
            )
        self._term, self._token = grant["term"], grant["token"]
        self._deadline = max(self._deadline, sent + timing.length)
        self._stop_at = self._deadline - (timing.length - timing.stop_after)
        self._renew_at = sent + timing.renewal_interval
        if grant.get("yields"):
            self._stopping = True

    def _send_release(self, timeout: float) -> bool:
        """Sends one release. Returns False if it is worth repeating."""
        # The renewal thread may still be using the other connection.
        connection = _Connection(self._connection.host, self._connection.port, self._admin_token)
        try:
            reply = self._post(connection, timeout, ended=True)
        except OSError:
            return False
        except LockError:
            return True
        finally:
            connection.close()
        # A reply has no state if the node has not reached the leader.
        return bool(reply.get("state"))

    def _post(self, connection: _Connection, timeout: float, **fields: Any) -> dict[str, Any]:
        body = {"attempt": self._id, "timeout_seconds": timeout, **self._options, **fields}
        limit = fields.get("wait_seconds", 0) + timeout + _NODE_TIMEOUT
        response, reply = connection.call(f"/locks/{self._name}", limit, body)
        if response.status in (200, 409, 503):
            return reply
        reason = reply.get("error", f"HTTP status {response.status}")
        if response.status == 401 and connection.withheld:
            reason = f"{reason} (the admin token was not sent, because {connection.withheld})"
        elif response.status == 401:
            problem = "the node rejected the admin token" if self._admin_token else "no admin token was found"
            reason = f"{reason} ({problem}; set {_TOKEN_VARIABLE} or {_TOKEN_FILE_VARIABLE})"
        raise LockError(f"the node refused the request for lock {self._name}: {reason}", reply.get("error_code"))

    def _warn_once(self, kind: str, message: str) -> None:
        if kind not in self._warnings:
            self._warnings.add(kind)
            _log.warning("lock %s: %s", self._name, message)


def _main(host: str = "localhost", port: str = "8770") -> None:
    leadership = Leadership(host, int(port))
    while True:
        print("this machine is the leader, with token", leadership.wait(), flush=True)
        leadership.wait(leads=False)
        print("this machine is not the leader", flush=True)


if __name__ == "__main__":
    _main(*sys.argv[1:])
