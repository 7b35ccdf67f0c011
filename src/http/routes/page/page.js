"use strict";
(() => {
  const root = document.documentElement;
  const normalLoss = Number(root.dataset.usualLoss) / 100;
  const $ = id => document.getElementById(id);

  const FETCH_TIMEOUT = 5000;
  const POLL_INTERVAL = 2000;
  const RETRY_INTERVAL = 1000;
  const START_TIME_TOLERANCE = 2000;
  const RECENT_ELECTIONS = 8;
  const SEARCHABLE_OBSERVERS = 12;
  const COLLAPSED_OBSERVERS = 50;
  const MAX_OBSERVERS = 200;
  const MAX_NAMED_DEAD = 8;
  const MAX_EVENTS = 40;

  // The node's latest responses, and the polling state.
  let data = null;
  let updatedAt = null;
  let lost = false;
  let reconnections = 0;
  let busy = false;
  let refreshPending = false;
  let timer = 0;
  let source = null;
  let showAllObservers = false;

  // The node's settings, and the process that they came from.
  let mode = root.dataset.posts;
  let hasFailback = root.dataset.failback === "true";
  let settingsFrom = null;

  // The prefix of the node's routes, or null until it is known.
  let apiPrefix = null;

  // DOM and formatting helpers. Data from a node is always inserted as text, never as markup.
  const humanize = text => String(text).replaceAll("_", " ");

  function setText(node, text) {
    if (node.textContent !== text) node.textContent = text;
  }

  function el(tag, attributes, ...children) {
    const node = document.createElement(tag);
    for (const [name, value] of Object.entries(attributes || {})) {
      if (value !== null && value !== undefined && value !== false) {
        node.setAttribute(name, value === true ? "" : value);
      }
    }
    node.append(...children.filter(child => child !== null && child !== undefined && child !== ""));
    return node;
  }

  const span = (kind, ...children) => el("span", { class: kind }, ...children);
  const textNode = text => document.createTextNode(text);
  const listOf = (...items) => items.filter(Boolean).join(", ");

  // Updates only the children of `parent` that differ, which preserves focus and scroll position.
  function patch(parent, fresh) {
    const old = [...parent.childNodes];
    for (const [at, node] of fresh.entries()) {
      if (old[at]) {
        patchNode(old[at], node);
      } else {
        parent.append(node);
      }
    }
    for (const node of old.slice(fresh.length)) node.remove();
  }

  const canPatch = node =>
    node.nodeType === 1 && node.childNodes.length && node.tagName !== "SELECT";

  function patchNode(was, node) {
    if (was.isEqualNode(node)) return;
    if (was.tagName !== node.tagName || !canPatch(was) || !canPatch(node)) {
      was.replaceWith(node);
      return;
    }

    for (const { name } of [...was.attributes]) {
      if (!node.hasAttribute(name)) was.removeAttribute(name);
    }
    for (const { name, value } of [...node.attributes]) {
      if (name === "style") {
        was.style.cssText = node.style.cssText;
      } else if (was.getAttribute(name) !== value) {
        was.setAttribute(name, value);
      }
    }
    patch(was, [...node.childNodes]);
  }

  function duration(seconds) {
    if (seconds === null || seconds === undefined || !Number.isFinite(seconds)) return "–";

    const s = Math.max(0, seconds);
    const whole = Math.floor(s);
    if (s < 0.1) return millis(1000 * s);
    if (s < 1) return `${s.toFixed(2)} s`;
    if (s < 10) return `${s.toFixed(1)} s`;
    if (s < 60) return `${whole} s`;
    if (s < 3600) return `${Math.floor(whole / 60)} min ${whole % 60} s`;
    if (s < 86400) return `${Math.floor(whole / 3600)} h ${Math.floor((whole % 3600) / 60)} min`;
    return `${Math.floor(whole / 86400)} d ${Math.floor((whole % 86400) / 3600)} h`;
  }

  const roughDuration = seconds => duration(seconds).replace(/\.\d+/, "");

  function millis(ms) {
    if (ms === null || ms === undefined) return "–";
    return ms < 10 ? `${ms.toFixed(1)} ms` : `${Math.round(ms)} ms`;
  }

  function clock(date) {
    const time = date.toLocaleTimeString("en-GB");
    if (date.toDateString() === new Date().toDateString()) return time;
    const day = date.toLocaleDateString("en-GB", {
      day: "numeric",
      month: "short",
      year: "numeric"
    });
    return `${day}, ${time}`;
  }

  const state = (word, detail, label = word) =>
    span(`state ${word}`, label, detail ? el("small", {}, detail) : null);

  const voterIndex = id => data.status.voter_node_ids.indexOf(id);
  const colour = id => `var(--who-${Math.max(0, voterIndex(id)) % 8})`;

  function styled(tag, style, ...children) {
    const node = el(tag, {}, ...children);
    Object.assign(node.style, style);
    return node;
  }

  function nodeUrl(id) {
    const peer = data.status.all_peers[id];
    if (!peer || !peer.host) return null;
    return `http://${peer.host.includes(":") ? `[${peer.host}]` : peer.host}:${peer.port}/`;
  }

  function nodeLink(id) {
    const at = id === data.status.node_id ? null : nodeUrl(id);
    return at ? el("a", { href: at }, id) : id;
  }

  function routeLink(path) {
    return el("a", { href: apiPrefix + path }, path);
  }

  // Polling.
  function request(url) {
    return fetch(url, { cache: "no-store", signal: AbortSignal.timeout(FETCH_TIMEOUT) });
  }

  // A proxy may serve all routes under the page's path, or only the page, with the rest at the root.
  async function findApiPrefix() {
    const prefix = location.pathname.replace(/\/+/g, "/").replace(/\/$/, "");
    if (!prefix) return "";

    const response = await request(`${prefix}/status`).catch(() => null);
    if (response && response.status < 500) {
      return nodeIdIn(await response.text()) ? prefix : "";
    }

    // The node may just be down, while the root leads to a different one.
    const atRoot = await request("/status");
    if (nodeIdIn(await atRoot.text()) === root.dataset.node) return "";
    throw new Error(`${prefix}/status has failed`);
  }

  function nodeIdIn(body) {
    try {
      return JSON.parse(body).node_id;
    } catch {
      return null;
    }
  }

  async function locateApi() {
    apiPrefix = await findApiPrefix();
    for (const link of document.querySelectorAll("footer a[href^='/']")) {
      link.href = apiPrefix + link.getAttribute("href");
    }
  }

  async function get(path) {
    const response = await request(apiPrefix + path);
    if (response.ok) return response.json();

    const refusal = await response.json().catch(() => null);
    throw new Error(`${path} returned ${response.status}`, { cause: refusal });
  }

  async function refresh() {
    if (busy) {
      refreshPending = true;
      return;
    }

    busy = true;
    refreshPending = false;
    clearTimeout(timer);

    const begun = performance.now();
    let pause = RETRY_INTERVAL;
    try {
      if (apiPrefix === null) await locateApi();
      const [status, election, members, health] = await Promise.all(
        ["/status", "/election/status", "/members", "/health"].map(get)
      );
      await followRestart(status);
      data = { status, election, members, health };
      markConnected();
      render();
      updateReply(begun);
      fetchJobs();
      // A large cluster on a slow link is polled less often, but a live page must stay recent.
      pause = Math.max(POLL_INTERVAL, Math.min(10 * (performance.now() - begun), 15000));
    } catch (error) {
      markDisconnected(error.cause);
    }

    busy = false;
    if (!document.hidden) timer = setTimeout(refresh, refreshPending ? 100 : pause);
  }

  // Reads the settings in the page's markup again if another process of the node is responding.
  async function followRestart(status) {
    const startedAt = Date.parse(status.timestamp) - 1000 * status.uptime_seconds;
    const current = { pid: status.pid, startedAt };
    settingsFrom ??= current;
    // In a container, every process has the same ID.
    const isSame = current.pid === settingsFrom.pid;
    if (isSame && Math.abs(startedAt - settingsFrom.startedAt) < START_TIME_TOLERANCE) return;

    const markup = await request(location.href)
      .then(response => response.text())
      .catch(() => "");
    const posts = markup.match(/data-posts="(\w+)"/);
    if (!posts) return;

    mode = posts[1];
    hasFailback = markup.match(/data-failback="(\w+)"/)?.[1] === "true";
    settingsFrom = current;
  }

  function markConnected() {
    updatedAt = new Date();
    if (lost) reconnections += 1;
    if (lost || !root.classList.contains("live")) {
      lost = false;
      root.classList.remove("lost");
      root.classList.add("live");
      setText($("state"), "Live");
      $("lost").hidden = true;
      subscribe();
    }
    tick();
  }

  // `refusal` is the body of the node's error response, if there was one.
  function markDisconnected(refusal) {
    explainDisconnection(refusal);
    if (!lost) {
      lost = true;
      root.classList.add("lost");
      root.classList.remove("live");
      $("lost").hidden = !data;

      document.title = `(disconnected) ${root.dataset.node}`;
      pendingCommand?.abort();
      if (reply?.describesCluster) clearReply();
      renderActions();
      if (data) {
        showStale();
        suggestOtherNodes();
      }
    }
    tick();
  }

  function explainDisconnection(refusal) {
    const isRefused = ["READ_RESTRICTED", "FORBIDDEN"].includes(refusal?.error_code);
    if (updatedAt) {
      const cause = isRefused ? "Access denied" : "Connection lost";
      setText($("state"), `${cause}. Last updated ${clock(updatedAt)}`);
    } else {
      setText($("state"), isRefused ? "Access denied" : "No response yet");
    }

    setText(
      $("lost-why"),
      isRefused ? "This node no longer lets this browser read." : "This node is not responding."
    );
    patch($("lost-remedy"), isRefused ? codeIn(`It says: ${refusal.error}.`) : []);
  }

  function suggestOtherNodes() {
    const links = Object.values(data.status.all_peers)
      .filter(peer => peer.is_alive && nodeUrl(peer.node_id))
      .slice(0, 8)
      .map(peer => el("a", { href: nodeUrl(peer.node_id) }, peer.node_id));
    patch($("ask-others"), links.length ? [textNode("Try another node: "), ...links] : []);
  }

  // Shows the leader and its lease as out of date.
  function showStale() {
    const id = data.status.leader_id;
    patch($("leader"), [
      el("b", { class: "who" }, id || "No node"),
      el("span", {}, " was the leader at the last update")
    ]);
    setText($("lease"), "unknown");
    setText($("lease-note"), "no response");
    $("meter").hidden = true;
    setText($("to"), clock(updatedAt));
  }

  function subscribe() {
    if (document.hidden || apiPrefix === null) return;
    if (source && source.readyState !== EventSource.CLOSED) return;

    source = new EventSource(`${apiPrefix}/events`);
    const onEvent = event => {
      logEvent(event);
      refreshSoon();
    };
    for (const name of root.dataset.events.split(" ")) source.addEventListener(name, onEvent);
    for (const name of ["state", "reset", "error"]) source.addEventListener(name, refreshSoon);
  }

  let due = 0;

  function refreshSoon() {
    if (due) return;
    due = setTimeout(() => {
      due = 0;
      refresh();
    }, 120);
  }

  // A hidden page neither polls nor subscribes to events.
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) {
      clearTimeout(timer);
      if (source) source.close();
      source = null;
    } else {
      subscribe();
      refresh();
    }
  });

  // Updates the elapsed times between polls.
  function tick() {
    if (updatedAt && lost) {
      const ago = roughDuration(Math.floor(sinceUpdate()));
      setText($("heard"), `${ago} ago`);
      setText($("lost-when"), `The last update was at ${clock(updatedAt)}, ${ago} ago.`);
    } else if (updatedAt) {
      setText($("heard"), `updated ${clock(updatedAt)}`);
    }
    if (data && !lost) renderTenure();
  }

  setInterval(tick, 1000);

  // The other polls can be too far apart to keep the jobs recent.
  setInterval(() => {
    if (data && !lost && !document.hidden) fetchJobs();
  }, 1000);

  function render() {
    $("main").hidden = false;
    const { status, election } = data;
    renderLeader(status, election);
    renderProblems(status);
    renderVoters(status, election);
    renderLockTable(status);
    renderElections(status, election);
    renderMatrix(status, election);
    renderObservers(status);
    renderThisNode(status, election);
    renderActions();

    const leader = status.leader_id ? `leader: ${status.leader_id}` : "no leader";
    document.title = `${leader} – ${status.node_id}`;
  }

  // A leader may raise its term without another election.
  function currentElection() {
    const last = data.election.last_elections.find(past => past.winner);
    return last && last.winner === data.status.leader_id && !last.ended ? last : null;
  }

  const wonAt = past => new Date(Date.parse(past.started_at) + 1000 * past.duration_seconds);

  // Ages are measured on the node's clock, plus the time since its response, so clock skew does not
  // matter.
  const sinceUpdate = () => (updatedAt ? (Date.now() - updatedAt) / 1000 : 0);
  const ageOf = date => (Date.parse(data.status.timestamp) - date) / 1000 + sinceUpdate();
  const toBrowserTime = date => new Date(Date.now() - 1000 * ageOf(date));

  const acknowledges = id =>
    (data.status.summary?.voters[id]?.unacknowledged_seconds ?? null) === null;

  function renderLeader(status, election) {
    renderSeverity(status);
    patch($("leader"), headline(status));
    renderTenure();
    renderWork(status);
    renderVirtualIp(status);
    patch($("because"), electionCause());
    patch($("lease-why"), failoverNote(status));
    renderLease(status, election.lease);
    renderCounts(status);
  }

  function renderSeverity(status) {
    const worst = status.problems[0]?.severity;
    if (!status.leader_id || worst === "critical") {
      $("lead").className = "stale none";
      setIcon("b3261e");
    } else if (worst === "warning") {
      $("lead").className = "stale doubt";
      setIcon("b07500");
    } else {
      $("lead").className = "stale";
      setIcon("1f5fa8");
    }
  }

  function headline(status) {
    if (!status.leader_id) {
      const seconds = status.no_leader_seconds;
      return [textNode(seconds === null ? "No leader" : `No leader for ${duration(seconds)}`)];
    }

    const parts = [
      el("b", { class: "who" }, status.leader_id),
      el("span", {}, status.leader_lost ? " is not responding" : " is the leader")
    ];
    if (status.is_leader) parts.push(span("tag", "this node"));
    return parts;
  }

  function renderVirtualIp(status) {
    const ip = status.summary?.virtual_ip;
    $("address").hidden = !ip;
    if (!ip) return;

    let place = "not assigned";
    if (ip.holder) {
      place = `on ${ip.holder}`;
    } else if (ip.is_pending) {
      place = `moving to ${status.leader_id}`;
    }
    setText($("address"), `The virtual IP ${ip.address} is ${place}.`);
  }

  function electionCause() {
    const past = currentElection();
    if (!past || past.cause === "observed") return [];
    const took = past.duration_seconds ? `, in ${duration(past.duration_seconds)}` : "";
    return codeIn(`Elected because ${past.why}${took}.`);
  }

  function failoverNote(status) {
    if (!status.leader_id || status.leader_lost) return [];

    let text = "";
    const next = status.next_leader;
    if (next) {
      const when = next.in_seconds ? `in ${duration(Math.ceil(next.in_seconds))}` : "soon";
      text = `${next.node_id} takes over ${when}, ${takeoverCause(next.node_id)}. `;
    }

    const obstacle = status.verdicts.no_failover;
    if (obstacle) return codeIn(`${text}No failover: ${obstacle}.`);

    text += `An unresponsive leader is replaced within ${duration(status.lease_length)}`;
    // A timestamp in the reason is on the node's clock.
    const reason = status.lease_reason?.replace(/\S+T\S+Z/, at =>
      clock(toBrowserTime(new Date(at)))
    );
    if (reason) text += `, because of ${reason}`;
    return codeIn(`${text}.`);
  }

  // The list of voters has the current ranks, in which the next leader may still be behind.
  function takeoverCause(id) {
    const entryOf = id => data.election.priority.find(entry => entry.node_id === id);
    const [next, leader] = [entryOf(id), entryOf(data.status.leader_id)];
    if (next?.last) return "after the cooldown that ranks it last for now";
    if (next?.rank > leader?.rank) return "once its recent start no longer lowers its rank";
    return "because it has a higher priority";
  }

  function renderLease(status, lease) {
    const renewed = lease.renewed_seconds_ago;
    if (status.is_leader) {
      setText($("lease-name"), "This node's lease");
      setText($("lease"), `${duration(lease.ttl_seconds)} left`);
      setText($("lease-note"), `renewed ${duration(renewed)} ago`);
    } else {
      setText($("lease-name"), "Leader last seen");
      setText($("lease"), renewed === null ? "–" : `${duration(renewed)} ago`);
      setText($("lease-note"), status.leader_id ? "" : "no leader");
    }

    const whole = lease.ttl_seconds + (renewed || 0);
    const percent = whole > 0 ? Math.round((100 * lease.ttl_seconds) / whole) : 0;
    $("meter").hidden = !status.is_leader;
    $("meter").firstElementChild.style.width = `${percent}%`;
  }

  function renderCounts(status) {
    setText($("quorum"), `${status.voters_alive} of ${status.voter_node_ids.length}`);
    setText($("quorum-note"), `quorum ${status.voter_quorum_size}`);
    patch(
      $("pips"),
      status.voter_node_ids.map(voter =>
        span(`pip ${acknowledges(voter) ? status.voters[voter].state : ""}`)
      )
    );

    const peers = Object.keys(status.all_peers).length;
    setText($("alive"), `${status.alive_peers + 1} of ${peers + 1}`);
    const absent = data.members.members.filter(member => member.state !== "alive");
    const allClear = status.alive_peers === peers ? "none suspect or dead" : "";
    setText($("alive-note"), countStates(absent) || allClear);
  }

  function renderWork({ summary, verdicts }) {
    const work = summary?.work;
    const word = verdicts.work;
    // A completed stop is among the problems.
    $("work").hidden = !word || (Boolean(verdicts.work_stop) && word !== "stopping");
    if ($("work").hidden) return;

    let text = ` is ${word} on ${summary.leader_id}`;
    if (word === "running") {
      const seconds = work.running_seconds + summary.age_seconds;
      text = ` has been running on ${summary.leader_id} for ${duration(seconds)}`;
    }
    if (work.program) {
      text += `, with ${work.restarts} ${work.restarts === 1 ? "restart" : "restarts"}`;
    }
    if (work.reason) text += `; ${work.reason}`;

    const subject = work.program ? el("code", {}, work.program) : textNode("The leader's work");
    patch($("work"), [subject, ...codeIn(`${text}.`)]);
  }

  function renderTenure() {
    setText($("since"), tenure(data.status));
  }

  function tenure(status) {
    if (!status.leader_id) {
      const last = data.election.last_elections.find(past => past.winner);
      if (!last?.ended) return "";
      const end = clock(toBrowserTime(new Date(last.ended.at)));
      return `${last.winner} was the leader until ${end}.`;
    }

    const led = status.leader_for_seconds;
    if (led === null) return `In term ${status.term}.`;
    if (status.leader_lost) {
      const ago = duration(status.leader_lost.seconds_ago + sinceUpdate());
      return `Last seen ${ago} ago, after leading for ${duration(led)}.`;
    }

    const seconds = led + sinceUpdate();
    const start = clock(new Date(Date.now() - 1000 * seconds));
    return `For ${duration(seconds)}, since ${start}, in term ${status.term}.`;
  }

  const codeIn = text =>
    text.split("`").map((part, at) => (at % 2 ? el("code", {}, part) : textNode(part)));

  // Renders the parts in backticks as commands, which a click copies.
  const commandsIn = text =>
    text.split("`").map((part, at) => (at % 2 ? copyButton(part) : textNode(part)));

  const copyButton = command =>
    el(
      "button",
      { type: "button", class: "copy", title: "Click to copy", "aria-label": `Copy ${command}` },
      el("code", {}, command)
    );

  let copiedTimer = 0;

  document.addEventListener("click", event => {
    const command = event.target.closest("button.copy")?.firstElementChild;
    if (!command) return;

    const say = text => {
      setText($("copied"), text);
      clearTimeout(copiedTimer);
      copiedTimer = setTimeout(() => setText($("copied"), ""), 2000);
    };
    const select = () => {
      getSelection().selectAllChildren(command);
      say("Selected, ready to copy");
    };

    // The clipboard API is available only in a secure context, such as localhost.
    if (navigator.clipboard) {
      navigator.clipboard.writeText(command.textContent).then(() => say("Copied"), select);
    } else {
      select();
    }
  });

  function renderProblems(status) {
    patch(
      $("problems"),
      status.problems.map(problem =>
        el(
          "li",
          { class: problem.severity },
          el("span", {}, ...codeIn(problem.text)),
          problem.fix ? el("span", {}, ...commandsIn(problem.fix)) : null
        )
      )
    );
  }

  let drawnIcon = "";

  function setIcon(colour) {
    if (colour === drawnIcon) return;
    drawnIcon = colour;
    document.querySelector("link[rel=icon]").href =
      `data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'%3E` +
      `%3Ccircle cx='8' cy='8' r='5.5' fill='none' stroke='%23${colour}' stroke-width='2'/%3E` +
      `%3Ccircle cx='8' cy='2.5' r='2.5' fill='%23${colour}'/%3E%3C/svg%3E`;
  }

  const cell = (label, kind, ...children) =>
    el("td", { role: "cell", "data-label": label, class: kind || null }, ...children);

  const head = (...children) => el("th", { scope: "row", role: "rowheader" }, ...children);
  const row = (attributes, ...cells) => el("tr", { role: "row", ...attributes }, ...cells);

  const labelsOf = member =>
    Object.entries(member?.labels || {}).map(([key, value]) => `${key}=${value}`);

  function labelTags(member) {
    const tags = labelsOf(member).map(label => span("tag", label));
    return tags.length ? el("div", { class: "labels" }, ...tags) : null;
  }

  const INELIGIBLE = {
    drained: "drained",
    never_leads: "never leads",
    work_failed: "leader work failed",
    unhealthy: "unhealthy"
  };

  const ineligibility = entry => INELIGIBLE[entry.ineligible] || humanize(entry.ineligible);

  function lastSeen(member) {
    if (member.is_self) return "–";
    return member.last_seen_seconds === null
      ? "never"
      : `${duration(member.last_seen_seconds)} ago`;
  }

  function renderVoters(status, election) {
    const rows = election.priority.map(entry => voterRow(status, entry));
    patch($("voters"), rows);
    patch($("ranks"), election.priority.map(rankRow));
  }

  function voterRow(status, entry) {
    const id = entry.node_id;
    const voter = status.voters[id] || {};
    const leads = id === status.leader_id;
    const member = data.members.members.find(member => member.node_id === id);

    // Followers hear from each other only during an election, so under a leader, what they last
    // heard is history.
    const maxAge = Math.min(
      status.leader_for_seconds,
      status.is_leader ? Infinity : status.lease_length
    );
    const said = !status.leader_id || leads || entry.said?.seconds_ago < maxAge ? entry.said : null;

    const tags = [];
    if (leads && !status.leader_lost) tags.push(span("tag good", "leader"));
    if (voter.is_self) tags.push(span("tag", "this node"));
    if (!acknowledges(id)) tags.push(span("tag warn", "not counted"));
    if (entry.ineligible) tags.push(span("tag warn", ineligibility(entry)));

    return row(
      { class: leads ? "leads" : null },
      head(span("soft", `${entry.rank}. `), nodeLink(id), ...tags, labelTags(member)),
      cell(
        "State",
        null,
        state(voter.state || "unknown", voter.detail === "indirect" ? "indirectly" : null)
      ),
      cell("Round trip", "n", voter.is_self ? "–" : millis(voter.rtt_ms)),
      cell("Last seen", "n", lastSeen(voter)),
      cell("Voted for", "half nb", status.verdicts.votes[id] || "–"),
      cell("Last response", "wide", said ? `${said.text}, ${duration(said.seconds_ago)} ago` : "–")
    );
  }

  function rankRow(entry) {
    let eligible = "yes";
    if (entry.ineligible === "unhealthy") {
      eligible = "only if no voter is healthy";
    } else if (entry.ineligible) {
      eligible = `no: ${ineligibility(entry)}`;
    }

    return el(
      "tr",
      {},
      el("th", { scope: "row" }, entry.node_id),
      el("td", {}, eligible),
      el("td", {}, entry.last ? "yes" : "no"),
      el("td", { class: "n" }, String(entry.stability)),
      el("td", { class: "n" }, String(entry.centrality)),
      el("td", {}, entry.gpu ? "yes" : "no"),
      el("td", { class: "n" }, String(entry.configured))
    );
  }

  const HEALTH_STATES = { passing: "alive", failing: "dead", unable: "dead", down: "dead" };

  // Returns why this node cannot tell the state of locks, jobs and services, or null if it can.
  function whyUnavailable(status) {
    if (!status.leader_id) {
      return status.voter_quorum_ok ? "there is no leader" : "this node cannot reach a quorum";
    }
    if (status.leader_lost) return "the leader is not responding";
    return status.summary ? null : "this node has no recent report from the leader";
  }

  function renderLockTable(status) {
    const why = whyUnavailable(status);
    if (why) {
      jobs = [];
      jobsDueAt = 0;
    }

    const summary = why ? null : status.summary;
    renderServices(summary);
    renderLocks(summary);
    renderJobs(jobs || []);

    $("unavailable").hidden = !why && jobs !== null;
    setText($("h-unavailable"), why ? "Jobs, locks and services" : "Jobs");
    setText(
      $("unavailable-why"),
      `Unavailable, because ${why || "this node cannot fetch them from the leader"}.`
    );
  }

  function renderServices(summary) {
    const all = summary?.table?.services;
    const found = all?.listed || [];
    $("services-section").hidden = !found.length;
    patch(
      $("services"),
      found.map(service => serviceRow(service, all))
    );
    showRest($("more-services"), all ? all.count - found.length : 0, "/locks");

    $("ttl-note").hidden = !all?.ttl_note;
    patch($("ttl-note"), codeIn(all?.ttl_note || ""));
  }

  const note = text => (text ? el("small", {}, ...codeIn(text)) : null);

  function serviceRow(service, all) {
    const addresses = service.addresses.map(address => el("div", {}, address));
    return row(
      {},
      head(service.lock),
      cell("Addresses", "half", ...(addresses.length ? addresses : ["–"])),
      cell(
        "Holder",
        "half",
        service.holder ? nodeLink(service.holder) : state("dead", null, "none")
      ),
      cell("Health", "half", ...serviceHealth(service, all)),
      cell("Failover", "half", ...serviceFailover(service)),
      cell("Waiters", "wide", ...serviceWaiters(service))
    );
  }

  function serviceHealth(service, all) {
    const isDown = all.down.first.includes(service.lock) || all.also_down?.includes(service.lock);
    if (!isDown && !service.holder) return ["–"];

    const word = isDown ? "down" : service.health || "unknown";
    const holder = service.health === null ? null : service.candidates[0];
    return [state(HEALTH_STATES[word] || "unknown", null, word), note(holder?.reason)];
  }

  function serviceFailover(service) {
    if (!service.successor) {
      return [state("suspect", null, "none"), note(service.no_failover_reason)];
    }
    const delay = service.failover_ms ? ` in ${(service.failover_ms / 1000).toFixed(1)} s` : null;
    return ["to ", nodeLink(service.successor), delay];
  }

  function serviceWaiters(service) {
    const lines = [];
    for (const waiter of service.candidates) {
      if (waiter.node === service.holder) continue;
      const facts = listOf(
        waiter.health,
        waiter.failed_recently && "failed recently",
        waiter.drained && "drained"
      );
      lines.push(el("div", {}, nodeLink(waiter.node), `: ${facts}`, note(waiter.reason)));
    }

    const unlisted = service.candidate_count - service.candidates.length;
    if (unlisted) lines.push(`and ${unlisted} more`);
    return lines.length ? lines : ["–"];
  }

  function showRest(node, rest, route) {
    node.hidden = !rest;
    patch(node, [textNode(`and ${rest} more: `), routeLink(route)]);
  }

  function renderLocks(summary) {
    const table = summary?.table;
    const found = table?.locks || [];
    const age = summary?.age_seconds;
    $("locks-section").hidden = !found.length;
    patch(
      $("locks"),
      found.map(lock => lockRow(lock, age))
    );
    showRest($("more-locks"), table ? table.lock_count - found.length : 0, "/locks");
  }

  function lockRow(lock, age) {
    const unlisted = lock.waiter_count - lock.waiting.length;
    const renewal =
      lock.silent_seconds === null
        ? state("alive", null, "renewed")
        : state("dead", `expires in ${duration(lock.seconds_left - age)}`, "not renewed");

    return row(
      {},
      head(lock.lock),
      cell("Holder", "half", nodeLink(lock.holder)),
      cell("State", "half", renewal),
      cell("Held for", "n half", duration(lock.since_seconds + age)),
      cell("Fencing token", "n half", String(lock.token)),
      cell("Waiters", "wide", listOf(...lock.waiting, unlisted > 0 && `${unlisted} more`) || "–")
    );
  }

  // The history can be large and comes from the leader, so it is polled less often than the rest.
  const MAX_JOB_ROWS = 50;
  const JOBS_INTERVAL = 3000;
  // With the timer's second and `FETCH_TIMEOUT`, a result is replaced or hidden within 15 s.
  const MAX_JOBS_INTERVAL = 8000;
  let jobsDueAt = 0;
  let isFetchingJobs = false;

  // The jobs that have run, or null if the last request for them has failed.
  let jobs = [];

  async function fetchJobs() {
    if (whyUnavailable(data.status) || isFetchingJobs || performance.now() < jobsDueAt) return;

    isFetchingJobs = true;
    const start = performance.now();
    jobs = await get("/jobs").then(
      response => response.jobs.filter(job => job.runs.length),
      () => null
    );
    isFetchingJobs = false;
    const took = performance.now() - start;
    jobsDueAt = start + Math.max(JOBS_INTERVAL, Math.min(20 * took, MAX_JOBS_INTERVAL));
    renderLockTable(data.status);
  }

  const hasFailed = run =>
    run.outcome === "finished" ? run.exit_status > 0 : run.outcome !== "running";

  const unixClock = unix => clock(new Date(1000 * unix));

  const needsAttention = job => hasFailed(job.runs[0]) || job.overdue;

  function runState(run, isOverdue) {
    let label = humanize(run.outcome);
    if (run.outcome === "finished") {
      label = hasFailed(run) ? `failed (exit ${run.exit_status})` : "success";
    }
    if (isOverdue) label += ", overdue";
    if (hasFailed(run)) return state("dead", null, label);
    if (isOverdue) return state("suspect", null, label);
    return state(run.outcome === "running" ? "running" : "alive", null, label);
  }

  function runRow(job, run, lastCell) {
    return row(
      {},
      head(job.job, job.user === "root" ? null : span("tag", job.user)),
      cell("Result", "half", runState(run, job.overdue && run === job.runs[0])),
      cell("Node", "half", nodeLink(run.node)),
      cell("Started", "half", unixClock(run.started_unix)),
      cell("Duration", "n half", duration(run.duration_seconds)),
      lastCell
    );
  }

  function jobRow(job) {
    const success = job.last_success_unix === null ? "never" : unixClock(job.last_success_unix);
    return runRow(job, job.runs[0], cell("Last success", "wide", success));
  }

  function renderJobs(jobs) {
    const shown = [...jobs]
      .sort((a, b) => needsAttention(b) - needsAttention(a))
      .slice(0, MAX_JOB_ROWS);
    const earlier = jobs
      .flatMap(job => job.runs.slice(1).map(run => [job, run]))
      .sort((a, b) => b[1].token - a[1].token)
      .slice(0, MAX_JOB_ROWS);

    $("job-list").hidden = !jobs.length;
    $("earlier-runs").hidden = !earlier.length;
    const count = jobs.length > shown.length ? `: ${shown.length} of ${jobs.length}` : "";
    setText($("jobs-about"), `The latest run of each job, failures first${count}.`);
    patch($("jobs"), shown.map(jobRow));
    showRest($("more-jobs"), jobs.length - shown.length, "/jobs");
    patch(
      $("runs"),
      earlier.map(([job, run]) => runRow(job, run))
    );
  }

  function electionStory(record) {
    const lines = [];
    // Only a candidate knows the cause and the votes of its election.
    if (record.cause !== "observed") {
      const votes = Object.values(record.votes);
      const granted = votes.filter(vote => vote === "granted").length;
      const figures = listOf(
        granted && `${granted} of ${votes.length} votes`,
        record.duration_seconds > 0 && duration(record.duration_seconds)
      );
      const result = record.winner ? "Elected" : "Failed election, started";
      lines.push(`${result} because ${record.why}${figures && ` (${figures})`}.`);
    }

    if (record.ended) lines.push(`Ended: ${record.ended.why}.`);
    return lines.map(line => el("div", {}, ...codeIn(line)));
  }

  function electionRow(record) {
    let dot = null;
    if (record.winner && voterIndex(record.winner) >= 0) {
      dot = styled("span", { background: colour(record.winner) });
      dot.className = "dot";
    }

    let lasted = "–";
    if (record === currentElection()) {
      lasted = "ongoing";
    } else if (record.winner && record.ended) {
      lasted = duration(record.ended.lasted_seconds);
    }

    return row(
      {},
      head(dot, record.winner || span("soft", "none")),
      cell("Term", null, String(record.term)),
      cell("Since", null, span("nb", clock(toBrowserTime(wonAt(record))))),
      cell("Duration", "n", lasted),
      cell("Details", "wide story", ...electionStory(record))
    );
  }

  function renderElections(status, election) {
    const past = election.last_elections;
    patch($("elections"), past.slice(0, RECENT_ELECTIONS).map(electionRow));
    patch($("earlier"), past.slice(RECENT_ELECTIONS).map(electionRow));
    $("elections-table").tHead.rows[0].lastElementChild.hidden =
      !$("elections").querySelector(".story div");

    $("older").hidden = past.length <= RECENT_ELECTIONS;
    setText($("older").firstElementChild, `${past.length - RECENT_ELECTIONS} earlier`);

    $("no-elections").hidden = past.length > 0;
    $("elections-table").hidden = !past.length;
    patch($("no-elections"), [
      textNode("No elections have been recorded since this node started.")
    ]);

    renderTimeline(past);
  }

  function renderTimeline(past) {
    const box = $("band");
    const won = past.filter(record => record.winner);
    box.hidden = !won.length;
    if (!won.length) {
      setText($("from"), "");
      setText($("to"), "");
      return;
    }

    const now = Date.parse(data.status.timestamp);
    const first = Math.min(...past.map(record => Date.parse(record.started_at)));
    const all = Math.max(1, now - first);
    const at = moment => 100 * Math.min(1, Math.max(0, (moment - first) / all));

    const parts = [...won].reverse().map((record, index, list) => {
      const from = wonAt(record).getTime();
      const next = list[index + 1] ? wonAt(list[index + 1]).getTime() : now;
      // If the end is unknown, assume that it led until its successor was elected.
      const to = record.ended ? Date.parse(record.ended.at) : next;
      const wide = at(Math.min(to, next)) - at(from);
      const part = styled(
        "span",
        { left: `${at(from)}%`, width: `${Math.max(0, wide)}%`, background: colour(record.winner) },
        record.winner
      );
      if (wide < 9) part.className = "narrow";
      return part;
    });

    const failed = past
      .filter(record => !record.winner)
      .map(record => styled("i", { left: `${at(Date.parse(record.started_at))}%` }));
    patch(box, [...parts, ...failed]);

    setText($("from"), clock(toBrowserTime(new Date(first))));
    setText($("to"), "now");
  }

  function renderMatrix(status, election) {
    // Numbered as in the list of voters.
    const ids = election.priority.map(entry => entry.node_id);
    const top = el(
      "tr",
      {},
      el("td", { class: "mute", hidden: true }),
      el("th", { scope: "col" }, span("sr", "Reported by")),
      ...ids.map((id, at) =>
        el(
          "th",
          { scope: "col", title: id },
          el("span", { "aria-hidden": "true" }, String(at + 1)),
          span("sr", id)
        )
      )
    );
    patch($("matrix").tHead, [top]);

    patch(
      $("matrix").tBodies[0],
      ids.map((by, at) => matrixRow(status, ids, by, at))
    );
  }

  function matrixRow(status, ids, by, at) {
    const report = data.members.voter_reachability[by];
    const gone = report && by !== status.node_id && !status.voters[by].alive;
    let age = "not reported";
    if (report) age = `reported ${roughDuration(Math.round(report.told_seconds_ago))} ago`;
    if (gone) age += ", now unreachable";

    return el(
      "tr",
      { class: gone ? "gone" : null },
      el("th", { scope: "row" }, span("no", `${at + 1} `), by, note(age)),
      ...ids.map(to => matrixCell(report, by, to))
    );
  }

  function matrixCell(report, by, to) {
    if (to === by) return el("td", { class: "own" }, span("sr", "itself"));
    if (!report) {
      const title = `No report from ${by}`;
      return el("td", { class: "mute", title }, "?", span("sr", " not reported"));
    }
    const heard = report.hears[to];
    if (!heard) {
      const title = `${by} cannot reach ${to}`;
      return el("td", { class: "deaf", title }, "\u2715", span("sr", " unreachable"));
    }

    const rtt = heard.rtt_ms_below;
    const loss = Math.round(100 * heard.packet_loss_rate_up_to);
    const title = `${by} to ${to}: round trip below ${rtt} ms, packet loss up to ${loss}%`;
    if (heard.packet_loss_rate_up_to > normalLoss) {
      return el("td", { class: "lossy", title }, `< ${rtt}`, note(`\u2264 ${loss}%`));
    }
    return el("td", { class: rtt > 256 ? "slow" : null, title }, `< ${rtt}`);
  }

  const STATE_ORDER = { suspect: 0, dead: 1, unknown: 2, alive: 3, left: 4 };
  const stateRank = member => STATE_ORDER[member.state] ?? 9;

  // Sorts `gpu-2` before `gpu-10`.
  const naturalOrder = new Intl.Collator("en", { numeric: true }).compare;

  // Counts members by state, as in "1 suspect, 2 dead".
  function countStates(members) {
    const counts = [];
    for (const word of Object.keys(STATE_ORDER)) {
      const count = members.filter(member => member.state === word).length;
      if (count) counts.push(`${count} ${word}`);
    }
    return counts.join(", ");
  }

  function observerRow(member) {
    let detail = null;
    if (member.suspicion) {
      detail = `by ${member.suspicion.by}, ${duration(member.suspicion.since_seconds)} ago`;
    } else if (member.declared_dead_by) {
      detail = `declared by ${member.declared_dead_by}`;
    }

    return row(
      {},
      head(nodeLink(member.node_id), member.is_self ? span("tag", "this node") : null),
      cell("State", null, state(member.state, detail)),
      cell("Address", null, member.address || "–"),
      cell("Round trip", "n", millis(member.rtt_ms)),
      cell("Last seen", "n", lastSeen(member)),
      cell("Labels", "wide", labelTags(member))
    );
  }

  function renderObservers(status) {
    const ids = new Set(status.voter_node_ids);
    const list = data.members.members
      .filter(member => !ids.has(member.node_id))
      .sort((a, b) => stateRank(a) - stateRank(b) || naturalOrder(a.node_id, b.node_id));
    $("others-section").hidden = !list.length;
    setText($("others-about"), `They do not vote or lead. ${countStates(list)}.`);
    renderDeadObservers(list.filter(member => member.state === "dead"));

    const isSearchable = list.length > SEARCHABLE_OBSERVERS;
    const wanted = isSearchable ? $("find").value.trim().toLowerCase() : "";
    const found = list.filter(member => matches(member, wanted));
    $("find-line").hidden = !isSearchable;
    setText($("found"), wanted ? `${found.length} of ${list.length}` : "");

    // A long list is truncated until the user searches or expands it.
    const isExpanded = showAllObservers || wanted !== "";
    const shown = found.slice(0, isExpanded ? MAX_OBSERVERS : COLLAPSED_OBSERVERS);
    $("all").hidden = list.length <= COLLAPSED_OBSERVERS || wanted !== "";
    setText($("all"), showAllObservers ? "Show fewer" : `Show all ${list.length}`);
    patch($("others"), shown.map(observerRow));

    const rest = found.length - shown.length;
    $("more").hidden = !rest || !isExpanded;
    patch($("more"), [textNode(`and ${rest} more: `), routeLink("/members")]);
  }

  function matches(member, wanted) {
    const texts = [member.node_id, member.address || "", ...labelsOf(member)];
    return texts.some(text => text.toLowerCase().includes(wanted));
  }

  // Losing a worker is routine, so it is not among the problems that color the page.
  function renderDeadObservers(dead) {
    const names = dead.slice(0, MAX_NAMED_DEAD).map(member => member.node_id);
    const rest = dead.length > names.length ? ` and ${dead.length - names.length} more` : "";
    const count = dead.length === 1 ? "1 non-voter is dead" : `${dead.length} non-voters are dead`;

    $("dead-others").hidden = !dead.length;
    patch($("dead-others"), [
      el("a", { href: "#others-section" }, count),
      ...names.flatMap((name, at) => [textNode(at ? ", " : ": "), span(null, name)]),
      textNode(`${rest}.`)
    ]);
  }

  $("find").addEventListener("input", () => {
    if (data) renderObservers(data.status);
  });

  $("all").addEventListener("click", () => {
    showAllObservers = !showAllObservers;
    if (data) renderObservers(data.status);
  });

  const percentage = value => (value === null ? "–" : `${Math.round(value)}%`);

  function renderThisNode(status, { drained, why }) {
    const facts = [];
    const add = (name, text) => facts.push(el("dt", {}, name), el("dd", {}, ...commandsIn(text)));
    add("Role", status.role + (drained ? ", drained" : ""));
    add("Uptime", `${roughDuration(status.uptime_seconds)}, version ${status.version}`);

    if (why.not_leading) add("Why not the leader", why.not_leading);
    if (why.no_preemption) add("Why no preemption", why.no_preemption);

    if (data.members.local_health > 0) add("Network", "some of this node's probes are failing");
    const { disk_percent: disk, memory_percent: memory, cpu_percent: cpu } = data.health;
    add(
      "Machine",
      `disk ${percentage(disk)}, memory ${percentage(memory)}, CPU ${percentage(cpu)}`
    );
    add("Gossip", status.gossip.sealed ? "encrypted" : "not encrypted");
    add("Voter set", `version ${status.voter_config_version}`);
    patch($("this"), facts);
  }

  // Admin commands, shown only if the node would accept them. Each requires confirmation.
  // `id` is the node that the user has confirmed the command for, and `to` a transfer's target.
  const ACTIONS = {
    step_down: {
      path: "/election/step_down",
      name: "Step down",
      ask: id => [
        `Make ${id} step down?`,
        "It transfers leadership to the highest-ranked voter that is ready, and temporarily " +
          "ranks last. If no voter is ready, nothing changes."
      ],
      done: (id, body) => `${id} has stepped down. ${describeLeader(body)}`
    },
    transfer: {
      path: "/election/transfer",
      name: "Transfer",
      ask: (id, to) => [
        `Transfer leadership to ${to}?`,
        `${id} remains the leader until ${to} confirms that it is ready. ` +
          "Otherwise nothing changes." +
          (hasFailback
            ? ` Failback is on, so any voter that outranks ${to} later takes over again, unless ` +
              "you drain that voter."
            : "")
      ],
      body: to => ({ to }),
      done: (id, body) => `${id} has handed over. ${describeLeader(body)}`
    },
    drain: {
      path: "/election/drain",
      name: "Drain",
      ask: id => [
        `Drain ${id}?`,
        "If it is the leader, it stops the leader's work and transfers leadership as soon as " +
          "another voter is ready. A service or another program under a lock stops and moves " +
          "only if another machine waits for that lock and can take it. Otherwise it keeps " +
          "running. A running job finishes. Until it is resumed, even after a restart, this node " +
          "is not elected, and comes last for locks and jobs."
      ],
      done: id => `${id} has been drained.${describeRemainingLocks(id)}`,
      leavesDrained: true
    },
    resume: {
      path: "/election/resume",
      name: "Resume",
      ask: id => [
        `Resume ${id}?`,
        "It competes for locks and jobs again, and for leadership unless it is a witness. " +
          "Leadership does not move immediately."
      ],
      done: id => `${id} has been resumed.`,
      leavesDrained: false
    }
  };

  const describeLeader = body =>
    body.leader_id
      ? `${body.leader_id} is the leader in term ${body.term}.`
      : "No successor is known yet.";

  // A drain does not wait for locks to move.
  function describeRemainingLocks(id) {
    const table = data.status.summary?.table;
    if (!table || table.lock_count > table.locks.length) {
      return " `ringrift-p2p locks` shows whether it still holds locks.";
    }

    const names = table.locks.filter(lock => lock.holder === id).map(lock => `\`${lock.lock}\``);
    if (!names.length) return "";
    return (
      ` It still holds ${names.join(", ")}. A lock moves only to a machine that waits for it, ` +
      "and a running job finishes first."
    );
  }

  const USE_TERMINAL =
    "Without changing anything, run `sudo ringrift-p2p step-down`, `transfer`, `drain` or " +
    "`resume` on the node's machine.";
  const USE_TOKEN =
    "For buttons in any browser, set `RINGRIFT_CLUSTER_AUTH_TOKEN` on the voters and " +
    "standbys, and restart them. Their local programs then need that token for locks and jobs, " +
    "unless `http.admin_group` names a group of theirs. The browser sends it unencrypted.";
  const USE_ADMIN_GROUP =
    "For buttons at `localhost` on the node's machine, set `http.admin_group: all`, and restart " +
    "the node. Every process on that machine can then control the cluster.";

  // For each mode without buttons: the reason, followed by the remedies.
  const NO_BUTTONS = {
    unidentified: [
      "the node cannot tell which user runs this browser, and commands need root, the node's own " +
        "user or a member of `http.admin_group`",
      USE_TOKEN,
      USE_ADMIN_GROUP
    ],
    remote: [
      "the node has no admin token, so it accepts commands only from its own machine, and it " +
        "does not count this connection as local",
      USE_TOKEN,
      `${USE_ADMIN_GROUP} This has no effect with \`http.trust_localhost: false\`, or with ` +
        "Tailscale in userspace mode."
    ],
    empty_token: ["the node's admin token is empty", USE_TOKEN],
    foreign_name: [
      "this page was opened under a name that the node does not know as its own, as a forged " +
        "request would be",
      "Open it by the node's IP address or configured name."
    ],
    local_proxy: [
      "the node accepts no commands through a proxy on its own machine",
      "Open the page at the node's own address and port."
    ]
  };

  let drawn = "";

  // Aborts the command that awaits its response, if there is one.
  let pendingCommand = null;

  // The displayed reply, if it can become outdated. See `showReply`.
  let reply = null;

  function renderActions() {
    if (!data) return;
    const { status, election } = data;
    const voter = status.self.is_voter;
    const targets = transferTargets(status);
    const now = JSON.stringify([
      mode,
      status.node_id,
      voter,
      status.is_leader,
      election.drained,
      status.leader_id,
      targets
    ]);
    if (now !== drawn) {
      drawn = now;
      drawActions(status, election.drained, targets);
    }
    updateButtons();
  }

  function drawActions(status, isDrained, targets) {
    const about = $("commands-about");
    const hasButtons = status.self.is_voter && !NO_BUTTONS[mode];
    $("token-line").hidden = !hasButtons || mode !== "token";
    $("remedies").replaceChildren();

    const parts = [];
    if (hasButtons) {
      if (status.is_leader) parts.push(actionButton("step_down"), transferControl(targets));
      parts.push(actionButton(isDrained ? "resume" : "drain"));
      about.replaceChildren(
        mode === "token"
          ? "Commands require the admin token. It is sent with each command and never stored."
          : "Commands are allowed because this browser runs on the node's machine.",
        leaderHint(status)
      );
    } else if (status.self.is_voter) {
      const [reason, ...remedies] = NO_BUTTONS[mode];
      about.replaceChildren(...codeIn(`There are no buttons, because ${reason}.`));
      for (const remedy of [USE_TERMINAL, ...remedies]) {
        $("remedies").append(el("li", {}, ...codeIn(remedy)));
      }
    } else {
      const advice = isDrained
        ? "To resume this node, run `sudo ringrift-p2p resume` on its machine."
        : "To drain this node, run `sudo ringrift-p2p drain` on its machine.";
      about.replaceChildren(...commandsIn(`Only voters have buttons. ${advice}`));
    }
    $("buttons").replaceChildren(...parts);
  }

  function transferTargets(status) {
    return data.election.priority
      .filter(entry => !entry.ineligible && status.voters[entry.node_id].alive)
      .map(entry => entry.node_id)
      .filter(id => id !== status.node_id)
      .sort();
  }

  const enteredToken = () => $("token").value.trim();

  $("token").addEventListener("input", () => {
    if (reply?.concernsToken) clearReply();
    updateButtons();
  });

  function actionButton(verb, choice) {
    const node = el("button", { type: "button", "data-verb": verb }, `${ACTIONS[verb].name}\u2026`);
    node.addEventListener("click", () => confirmAction(verb, choice?.value));
    return node;
  }

  function transferControl(targets) {
    if (!targets.length) return span("soft small", "No other voter can take over.");

    const before = $("transfer-to")?.value;
    const options = targets.map(id => el("option", { value: id, selected: id === before }, id));
    const choice = el("select", { id: "transfer-to" }, ...options);
    return el("label", {}, span("sr", "Transfer to"), choice, actionButton("transfer", choice));
  }

  function leaderHint(status) {
    const id = status.leader_id;
    if (status.is_leader || !id) return "";

    const text = " Only the leader can transfer leadership: ";
    const href = nodeUrl(id);
    return href ? el("span", {}, text, el("a", { href }, id), ".") : `${text}${id}.`;
  }

  function updateButtons() {
    const off = lost || pendingCommand !== null || (mode === "token" && !enteredToken());
    for (const button of $("buttons").querySelectorAll("button")) button.disabled = off;
  }

  function confirmAction(verb, to) {
    const action = ACTIONS[verb];
    const id = data.status.node_id;
    const [title, text] = action.ask(id, to);
    const box = $("ask");
    setText($("ask-title"), title);
    setText($("ask-text"), text);
    setText($("ask-yes"), action.name);

    $("ask-no").onclick = () => box.close();
    $("ask-yes").onclick = () => {
      box.close();
      runCommand(action, id, to);
    };
    box.showModal();
  }

  async function runCommand(action, id, to) {
    if (mode === "token" && !/^[!-~]+$/.test(enteredToken())) {
      showReply(
        "bad",
        "Nothing was sent, because the token contains a space or a character outside ASCII, " +
          "such as a curly quote.",
        { concernsToken: true }
      );
      return;
    }

    const wait = data.status.is_leader ? " The leader's work may take a while to stop." : "";
    showReply("pending", `Waiting for ${id}\u2026${wait}`);
    const earlierReconnections = reconnections;
    pendingCommand = new AbortController();
    updateButtons();

    try {
      const response = await post(action, id, to);
      const body = await response.json();
      if (response.ok) {
        showSuccess(action, id, body);
      } else {
        showRefusal(response.status, body);
      }
    } catch (error) {
      showReply("bad", `No response. ${MAY_HAVE_WORKED}`, {
        isOutdated: () => reconnections > earlierReconnections
      });
    }

    pendingCommand = null;
    updateButtons();
    refresh();
  }

  // There is no timeout, because only the node knows how long its work may take to stop. The request
  // is aborted if the node stops responding to polls.
  function post(action, id, to) {
    const headers = { "content-type": "application/json" };
    if (mode === "token") headers.authorization = `Bearer ${enteredToken()}`;

    // Leadership may have moved since the question, and with it a virtual IP that serves this page.
    const query = new URLSearchParams({ node: id, forward: false });
    return fetch(`${apiPrefix}${action.path}?${query}`, {
      method: "POST",
      headers,
      body: action.body ? JSON.stringify(action.body(to)) : "",
      signal: pendingCommand.signal
    });
  }

  const MAY_HAVE_WORKED = "The command may still have taken effect; check the status above.";

  function showSuccess(action, id, body) {
    const note = body.note ? ` Note: ${body.note}.` : "";
    const describe = () => action.done(id, body) + note;
    const hasOtherDrain = () =>
      action.leavesDrained !== undefined && action.leavesDrained !== data.election.drained;
    showReply("", describe(), {
      describe,
      describesCluster: true,
      isOutdated: () => hasOtherDrain() || body.leader_id !== data.status.leader_id
    });
  }

  function showRefusal(status, body) {
    if (status === 401 && mode === "token") {
      showReply(
        "bad",
        "The node rejected this admin token, so nothing has changed. Enter the value of its " +
          "`RINGRIFT_CLUSTER_AUTH_TOKEN`.",
        { concernsToken: true, isOutdated: untilRestart() }
      );
    } else if (status === 401 || status === 403) {
      showReply("bad", "The node no longer accepts commands from this page. Reload it to see why.", {
        isOutdated: untilRestart()
      });
    } else if (body.started || body.error_code === "TIMEOUT") {
      showReply("bad", `Not confirmed: ${body.error}. ${MAY_HAVE_WORKED}`);
    } else {
      showRejection(body);
    }
  }

  // Returns a function that tells whether the node has restarted since.
  function untilRestart() {
    const before = settingsFrom;
    return () => settingsFrom !== before;
  }

  // A rejection holds until the leader changes, or another voter becomes able to take over.
  function showRejection(body) {
    const leader = body.leader_id === undefined ? data.status.leader_id : body.leader_id;
    const targets = new Set(transferTargets(data.status));
    const isOutdated = () => {
      const current = transferTargets(data.status);
      // The page may learn only after the rejection that a voter has dropped out.
      for (const id of targets) if (!current.includes(id)) targets.delete(id);
      return leader !== data.status.leader_id || current.some(id => !targets.has(id));
    };
    showReply("bad", `Rejected: ${body.error}.`, { describesCluster: true, isOutdated });
  }

  // Without `lifetime`, the reply stays until the next command. Its fields are optional:
  // - `isOutdated` is called after each poll, and clears the reply by returning true.
  // - `describe` returns the text as of that poll.
  // - `describesCluster` clears the reply when the connection is lost.
  // - `concernsToken` clears it when the token is edited.
  function showReply(kind, text, lifetime) {
    $("said").className = kind;
    $("said").replaceChildren(...codeIn(text));
    reply = lifetime ? { ...lifetime, shownAt: performance.now() } : null;
  }

  function clearReply() {
    $("said").replaceChildren();
    reply = null;
  }

  // The status may lag behind a reply, so only a poll that began this much later can contradict it.
  const REPLY_LAG = 1000;

  function updateReply(polledAt) {
    if (!reply) return;

    if (polledAt >= reply.shownAt + REPLY_LAG && reply.isOutdated?.()) {
      clearReply();
    } else if (reply.describe) {
      patch($("said"), codeIn(reply.describe()));
    }
  }

  function logEvent(event) {
    let payload;
    try {
      payload = JSON.parse(event.data);
    } catch (error) {
      return;
    }

    $("log-about").hidden = true;
    $("log").hidden = false;
    const time = clock(new Date(payload.at));
    const text = payload.text || humanize(event.type);
    const top = $("log").firstElementChild;
    if (
      top &&
      top.lastElementChild.textContent === text.replaceAll("`", "") &&
      top.firstElementChild.textContent === time
    ) {
      return;
    }

    $("log").prepend(
      el("li", {}, el("time", { datetime: payload.at }, time), el("span", {}, ...codeIn(text)))
    );
    while ($("log").children.length > MAX_EVENTS) $("log").lastElementChild.remove();
  }

  refresh();
})();
