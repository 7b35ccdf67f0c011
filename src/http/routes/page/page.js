"use strict";
(() => {
const root = document.documentElement, normalLoss = Number(root.dataset.usualLoss) / 100;
const $ = id => document.getElementById(id);
const FETCH_TIMEOUT = 5000, POLL_INTERVAL = 2000, RETRY_INTERVAL = 1000, RECENT_ELECTIONS = 8, COLLAPSED_OBSERVERS = 12, MAX_OBSERVERS = 200, MAX_EVENTS = 40;

/* The node's latest responses, and the polling state. */
let data = null, updatedAt = null, lost = false, busy = false, refreshPending = false, timer = 0, source = null, token = "", showAllObservers = false;

/* DOM and formatting helpers. Data from a node is always inserted as text, never as markup. */
const humanize = text => String(text).replaceAll("_", " ");
const setText = (node, text) => { if (node.textContent !== text) node.textContent = text; };
function el(tag, attributes, ...children) {
  const node = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes || {})) {
    if (value !== null && value !== undefined && value !== false) node.setAttribute(name, value === true ? "" : value);
  }
  node.append(...children.filter(child => child !== null && child !== undefined && child !== ""));
  return node;
}
/* Updates only the children of `parent` that differ, which preserves focus and scroll position. */
function patch(parent, fresh) {
  const old = [...parent.childNodes];
  fresh.forEach((node, at) => {
    const was = old[at];
    if (!was) parent.append(node);
    else if (!was.isEqualNode(node)) {
      if (was.nodeType === 1 && node.nodeType === 1 && was.tagName === node.tagName && was.childNodes.length && node.childNodes.length && was.tagName !== "SELECT") {
        for (const { name } of [...was.attributes]) if (!node.hasAttribute(name)) was.removeAttribute(name);
        for (const { name, value } of [...node.attributes]) {
          if (name === "style") was.style.cssText = node.style.cssText;
          else if (was.getAttribute(name) !== value) was.setAttribute(name, value);
        }
        patch(was, [...node.childNodes]);
      } else was.replaceWith(node);
    }
  });
  old.slice(fresh.length).forEach(node => node.remove());
}
function duration(seconds) {
  if (seconds === null || seconds === undefined || !Number.isFinite(seconds)) return "–";
  const s = Math.max(0, seconds), whole = Math.floor(s);
  if (s < .1) return millis(1000 * s);
  if (s < 1) return `${s.toFixed(2)} s`;
  if (s < 10) return `${s.toFixed(1)} s`;
  if (s < 60) return `${whole} s`;
  if (s < 3600) return `${Math.floor(whole / 60)} min ${whole % 60} s`;
  if (s < 86400) return `${Math.floor(whole / 3600)} h ${Math.floor(whole % 3600 / 60)} min`;
  return `${Math.floor(whole / 86400)} d ${Math.floor(whole % 86400 / 3600)} h`;
}
const millis = ms => ms === null || ms === undefined ? "–" : ms < 10 ? `${ms.toFixed(1)} ms` : `${Math.round(ms)} ms`;
function clock(date) {
  const time = date.toLocaleTimeString("en-GB");
  if (date.toDateString() === new Date().toDateString()) return time;
  return `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short", year: "numeric" })}, ${time}`;
}
const state = (word, detail, label = word) => el("span", { class: `state ${word}` }, label, detail ? el("small", {}, detail) : null);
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
const nodeLink = id => { const at = id === data.status.node_id ? null : nodeUrl(id); return at ? el("a", { href: at }, id) : id; };

/* Polling. */
async function get(path) {
  const response = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(FETCH_TIMEOUT) });
  if (!response.ok) throw new Error(`${path} returned ${response.status}`);
  return response.json();
}
async function refresh() {
  if (busy) { refreshPending = true; return; }
  busy = true; refreshPending = false; clearTimeout(timer);
  const begun = performance.now();
  let pause = RETRY_INTERVAL;
  try {
    const [status, election, members, health] = await Promise.all(["/status", "/election/status", "/members", "/health"].map(get));
    data = { status, election, members, health };
    markConnected();
    render();
    fetchJobs(status);
    /* A large cluster on a slow link is polled less often, but a live page must stay recent. */
    pause = Math.max(POLL_INTERVAL, Math.min(10 * (performance.now() - begun), 15000));
  } catch (error) {
    markDisconnected();
  }
  busy = false;
  if (!document.hidden) timer = setTimeout(refresh, refreshPending ? 100 : pause);
}
function markConnected() {
  updatedAt = new Date();
  if (lost || !root.classList.contains("live")) {
    lost = false;
    root.classList.remove("lost"); root.classList.add("live");
    setText($("state"), "Live");
    $("lost").hidden = true;
    subscribe();
  }
  tick();
}
function markDisconnected() {
  if (!lost) {
    lost = true;
    root.classList.add("lost"); root.classList.remove("live");
    setText($("state"), updatedAt ? `Connection lost. Last updated ${clock(updatedAt)}` : "No response yet");
    $("lost").hidden = !data;
    document.title = `(disconnected) ${root.dataset.node}`;
    renderActions();
    if (data) showStale();
    const others = data ? Object.values(data.status.all_peers).filter(peer => peer.is_alive && nodeUrl(peer.node_id)).slice(0, 8) : [];
    patch($("ask-others"), others.length ? [document.createTextNode("Try another node: "), ...others.map(peer => el("a", { href: nodeUrl(peer.node_id) }, peer.node_id))] : []);
  }
  tick();
}
/* Shows the leader and its lease as out of date. */
function showStale() {
  const id = data.status.leader_id;
  patch($("leader"), [el("b", { class: "who" }, id || "No node"), el("span", {}, " was the leader at the last update")]);
  setText($("lease"), "unknown"); setText($("lease-note"), "no response");
  $("meter").hidden = true;
  setText($("to"), clock(updatedAt));
}
function subscribe() {
  if (document.hidden || (source && source.readyState !== EventSource.CLOSED)) return;
  source = new EventSource("/events");
  const onEvent = event => { logEvent(event); refreshSoon(); };
  root.dataset.events.split(" ").forEach(name => source.addEventListener(name, onEvent));
  ["state", "reset"].forEach(name => source.addEventListener(name, refreshSoon));
  source.addEventListener("error", refreshSoon);
}
let due = 0;
function refreshSoon() {
  if (!due) due = setTimeout(() => { due = 0; refresh(); }, 120);
}
/* A hidden page neither polls nor subscribes to events. */
document.addEventListener("visibilitychange", () => {
  if (document.hidden) { clearTimeout(timer); if (source) source.close(); source = null; }
  else { subscribe(); refresh(); }
});

/* Updates the elapsed times between polls. */
function tick() {
  if (updatedAt) {
    const ago = (Date.now() - updatedAt) / 1000;
    if (lost) {
      setText($("heard"), `${duration(Math.floor(ago))} ago`.replace(/\.\d+/, ""));
      setText($("lost-when"), `Its last response was at ${clock(updatedAt)}, ${duration(Math.floor(ago)).replace(/\.\d+/, "")} ago.`);
    } else setText($("heard"), `updated ${clock(updatedAt)}`);
  }
  if (data && !lost) renderTenure();
}
setInterval(tick, 1000);

function render() {
  $("main").hidden = false;
  const { status, election } = data;
  renderLeader(status, election);
  renderProblems(status);
  renderVoters(status, election);
  renderServices(status);
  renderLocks(status);
  renderElections(status, election);
  renderMatrix(status, election);
  renderObservers(status);
  renderThisNode(status, election);
  renderActions();
  document.title = `${status.leader_id ? `leader: ${status.leader_id}` : "no leader"} – ${status.node_id}`;
}
/* A leader may raise its term without another election. */
const currentElection = () => [data.election.last_elections.find(past => past.winner)].find(past => past && past.winner === data.status.leader_id && !past.ended);
const wonAt = past => new Date(Date.parse(past.started_at) + 1000 * past.duration_seconds);
/* Ages are measured on the node's clock, plus the time since its response, so clock skew does not matter. */
const sinceUpdate = () => updatedAt ? (Date.now() - updatedAt) / 1000 : 0;
const ageOf = date => (Date.parse(data.status.timestamp) - date) / 1000 + sinceUpdate();
const toBrowserTime = date => new Date(Date.now() - 1000 * ageOf(date));

const acknowledges = id => (data.status.summary?.voters[id]?.unacknowledged_seconds ?? null) === null;
/* The same rule as in `ringrift-p2p status`. */
function noFailoverReason(status) {
  const others = Object.entries(status.voters).filter(([id, voter]) => id !== status.leader_id && voter.alive && acknowledges(id));
  if (status.voter_node_ids.length === 1) return "the leader is the only voter";
  if (others.length < status.voter_quorum_size) return "there is no quorum without the leader";
  return others.every(([id, voter]) => ["drained", "never_leads"].includes(voter.ineligible) || status.summary?.voters[id]?.broken_programs.length) ? "no other reachable voter may lead" : "";
}
function renderLeader(status, election) {
  const box = $("lead"), id = status.leader_id, worst = status.problems.length ? status.problems[0].severity : "";
  box.className = `stale ${!id || worst === "critical" ? "none" : worst === "warning" ? "doubt" : ""}`.trim();
  setIcon(!id || worst === "critical" ? "b3261e" : worst === "warning" ? "b07500" : "1f5fa8");
  const title = id
    ? [el("b", { class: "who" }, id), el("span", {}, status.leader_lost ? " is not responding" : " is the leader"), ...(status.is_leader ? [el("span", { class: "tag" }, "this node")] : [])]
    : [document.createTextNode(`No leader${status.no_leader_seconds === null ? "" : ` for ${duration(status.no_leader_seconds)}`}`)];
  patch($("leader"), title);
  renderTenure();
  renderWork(status.summary);
  const virtualIp = status.summary?.virtual_ip;
  $("address").hidden = !virtualIp;
  if (virtualIp) setText($("address"), `The virtual IP ${virtualIp.address} is ${virtualIp.holder ? `on ${virtualIp.holder}` : virtualIp.is_pending ? `moving to ${id}` : "not assigned"}.`);
  const past = currentElection(), next = status.next_leader;
  patch($("because"), !id || !past || past.cause === "observed" ? []
    : codeIn(`Elected because ${past.why}${past.duration_seconds ? `, in ${duration(past.duration_seconds)}` : ""}.`));
  /* A timestamp in the reason is on the node's clock. */
  const reason = (status.lease_reason || "").replace(/\S+T\S+Z/, at => clock(toBrowserTime(new Date(at))));
  const takes = next ? `${next.node_id} takes over ${next.in_seconds ? `in ${duration(Math.ceil(next.in_seconds))}` : "soon"}, because it has a higher priority. ` : "";
  const obstacle = noFailoverReason(status);
  patch($("lease-why"), !id || status.leader_lost ? [] : codeIn(obstacle ? `${takes}No failover: ${obstacle}.`
    : `${takes}An unresponsive leader is replaced within ${duration(status.lease_length)}${reason && `, because of ${reason}`}.`));
  setText($("quorum"), `${status.voters_alive} of ${status.voter_node_ids.length}`);
  setText($("quorum-note"), `quorum ${status.voter_quorum_size}`);
  patch($("pips"), status.voter_node_ids.map(voter => el("span", { class: `pip ${acknowledges(voter) ? status.voters[voter].state : ""}` })));
  const lease = election.lease, own = status.is_leader;
  setText($("lease-name"), own ? "This node's lease" : "Leader last seen");
  setText($("lease"), own ? `${duration(lease.ttl_seconds)} left` : lease.renewed_seconds_ago === null ? "–" : `${duration(lease.renewed_seconds_ago)} ago`);
  setText($("lease-note"), own ? `renewed ${duration(lease.renewed_seconds_ago)} ago` : id ? "" : "no leader");
  $("meter").hidden = !own;
  const whole = lease.ttl_seconds + (lease.renewed_seconds_ago || 0);
  $("meter").firstElementChild.style.width = `${whole > 0 ? Math.round(100 * lease.ttl_seconds / whole) : 0}%`;
  setText($("alive"), `${status.alive_peers + 1} of ${Object.keys(status.all_peers).length + 1}`);
  const unknown = data.members.members.filter(member => member.state === "unknown").length;
  const bad = [unknown && `${unknown} unknown`, status.suspect_peers && `${status.suspect_peers} suspect`, status.dead_peers && `${status.dead_peers} dead`].filter(Boolean);
  setText($("alive-note"), bad.length ? bad.join(", ") : "none suspect or dead");
}
const WORK_STATES = {
  missing: "missing", preparing: "starting", restarting: "restarting", stopping: "stopping",
  crashing: "running", unhealthy: "running", serving: "running",
};
function renderWork(summary) {
  const work = summary?.work, word = WORK_STATES[work?.state];
  $("work").hidden = !word;
  if (!word) return;

  let text = word === "running"
    ? ` has been running on ${summary.leader_id} for ${duration(work.running_seconds + summary.age_seconds)}`
    : ` is ${word} on ${summary.leader_id}`;
  if (work.program) text += `, with ${work.restarts} ${work.restarts === 1 ? "restart" : "restarts"}`;
  if (work.reason) text += `; ${work.reason}`;
  const subject = work.program ? el("code", {}, work.program) : document.createTextNode("The leader's work");
  patch($("work"), [subject, ...codeIn(`${text}.`)]);
}
function renderTenure() {
  const { status } = data, led = status.leader_for_seconds;
  if (!status.leader_id) {
    const last = data.election.last_elections.find(past => past.winner);
    setText($("since"), last && last.ended ? `${last.winner} was the leader until ${clock(toBrowserTime(new Date(last.ended.at)))}.` : "");
  } else if (led === null) setText($("since"), `In term ${status.term}.`);
  else if (status.leader_lost) setText($("since"), `Last seen ${duration(status.leader_lost.seconds_ago + sinceUpdate())} ago, after leading for ${duration(led)}.`);
  else setText($("since"), `For ${duration(led + sinceUpdate())}, since ${clock(new Date(Date.now() - 1000 * (led + sinceUpdate())))}, in term ${status.term}.`);
}
const codeIn = text => text.split("`").map((part, at) => at % 2 ? el("code", {}, part) : document.createTextNode(part));
/* Renders the parts in backticks as commands, which a click copies. */
const commandsIn = text => text.split("`").map((part, at) => at % 2
  ? el("button", { type: "button", class: "copy", title: "Click to copy", "aria-label": `Copy ${part}` }, el("code", {}, part)) : document.createTextNode(part));
let copiedTimer = 0;
document.addEventListener("click", event => {
  const command = event.target.closest("button.copy")?.firstElementChild;
  if (!command) return;
  const say = text => { setText($("copied"), text); clearTimeout(copiedTimer); copiedTimer = setTimeout(() => setText($("copied"), ""), 2000); };
  const select = () => { getSelection().selectAllChildren(command); say("Selected, ready to copy"); };
  /* The clipboard API is available only in a secure context, such as localhost. */
  if (navigator.clipboard) navigator.clipboard.writeText(command.textContent).then(() => say("Copied"), select);
  else select();
});
function renderProblems(status) {
  patch($("problems"), status.problems.map(problem => el("li", { class: problem.severity }, el("span", {}, ...codeIn(problem.text)), problem.fix ? el("span", {}, ...commandsIn(problem.fix)) : null)));
}
let drawnIcon = "";
function setIcon(colour) {
  if (colour === drawnIcon) return;
  drawnIcon = colour;
  document.querySelector("link[rel=icon]").href = `data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'%3E%3Ccircle cx='8' cy='8' r='5.5' fill='none' stroke='%23${colour}' stroke-width='2'/%3E%3Ccircle cx='8' cy='2.5' r='2.5' fill='%23${colour}'/%3E%3C/svg%3E`;
}
const cell = (label, kind, ...children) => el("td", { role: "cell", "data-label": label, class: kind || null }, ...children);
const head = (...children) => el("th", { scope: "row", role: "rowheader" }, ...children);
const row = (attributes, ...cells) => el("tr", { role: "row", ...attributes }, ...cells);
const labelsOf = member => Object.entries(member?.labels || {}).map(([key, value]) => `${key}=${value}`);
function labelTags(member) {
  const tags = labelsOf(member).map(label => el("span", { class: "tag" }, label));
  return tags.length ? el("div", { class: "labels" }, ...tags) : null;
}
const INELIGIBLE = { drained: "drained", never_leads: "never leads", work_failed: "leader work failed", unhealthy: "unhealthy" };
function renderVoters(status, election) {
  const rows = election.priority.map(entry => {
    const id = entry.node_id, voter = status.voters[id] || {};
    /* Followers hear from each other only during an election, so under a leader, what they last heard is history. */
    const isVoteCurrent = !status.leader_id || (voter.voted_for === status.leader_id && voter.term === status.term);
    const isResponseCurrent = !status.leader_id || id === status.leader_id
      || entry.said?.seconds_ago < Math.min(status.leader_for_seconds, status.is_leader ? Infinity : status.lease_length);
    const lastResponse = isResponseCurrent ? entry.said : null;
    const tags = [id === status.leader_id && !status.leader_lost && el("span", { class: "tag good" }, "leader"), voter.is_self && el("span", { class: "tag" }, "this node"),
      !acknowledges(id) && el("span", { class: "tag warn" }, "not counted"),
      entry.ineligible && el("span", { class: "tag warn" }, INELIGIBLE[entry.ineligible] || humanize(entry.ineligible))];
    return row({ class: id === status.leader_id ? "leads" : null },
      head(el("span", { class: "soft" }, `${entry.rank}. `), nodeLink(id), ...tags.filter(Boolean), labelTags(data.members.members.find(member => member.node_id === id))),
      cell("State", null, state(voter.state || "unknown", voter.detail === "indirect" ? "indirectly" : null)),
      cell("Round trip", "n", voter.is_self ? "–" : millis(voter.rtt_ms)),
      cell("Last seen", "n", voter.is_self ? "–" : voter.last_seen_seconds === null ? "never" : `${duration(voter.last_seen_seconds)} ago`),
      cell("Voted for", "half nb", (isVoteCurrent && voter.voted_for) || "–"),
      cell("Last response", "wide", lastResponse ? `${lastResponse.text}, ${duration(lastResponse.seconds_ago)} ago` : "–"));
  });
  patch($("voters"), rows);
  patch($("ranks"), election.priority.map(entry => el("tr", {}, el("th", { scope: "row" }, entry.node_id),
    el("td", {}, entry.ineligible === "unhealthy" ? "only if no voter is healthy" : entry.ineligible ? `no: ${INELIGIBLE[entry.ineligible] || humanize(entry.ineligible)}` : "yes"), el("td", {}, entry.last ? "yes" : "no"),
    el("td", { class: "n" }, String(entry.stability)), el("td", { class: "n" }, String(entry.centrality)), el("td", {}, entry.gpu ? "yes" : "no"), el("td", { class: "n" }, String(entry.configured)))));
}
const HEALTH_STATES = { passing: "alive", failing: "dead", unable: "dead", down: "dead" };
function renderServices(status) {
  const all = status.summary?.table?.services, found = all?.listed || [];
  const note = text => text ? el("small", {}, text) : null;
  const health = (word, reason) => [state(HEALTH_STATES[word] || "unknown", null, word), note(reason)];
  const waiter = candidate => el("div", {}, nodeLink(candidate.node),
    `: ${[candidate.health, candidate.failed_recently && "failed recently", candidate.drained && "drained"].filter(Boolean).join(", ")}`, note(candidate.reason));
  const line = service => {
    const holder = service.health === null ? null : service.candidates[0];
    const waiters = service.candidates.filter(candidate => candidate.node !== service.holder), unlisted = service.candidate_count - service.candidates.length;
    const isDown = all.down.first.includes(service.lock) || all.also_down?.includes(service.lock);
    const verdict = isDown ? "down" : service.holder && (service.health || "unknown");
    return row({}, head(service.lock),
      cell("Addresses", "half", ...(service.addresses.length ? service.addresses.map(address => el("div", {}, address)) : ["–"])),
      cell("Holder", "half", service.holder ? nodeLink(service.holder) : state("dead", null, "none")),
      cell("Health", "half", ...(verdict ? health(verdict, holder?.reason) : ["–"])),
      cell("Failover", "half", ...(service.successor ? ["to ", nodeLink(service.successor), service.failover_ms ? ` in ${(service.failover_ms / 1000).toFixed(1)} s` : null] : [state("suspect", null, "none"), note(service.no_failover_reason)])),
      cell("Waiters", "wide", ...waiters.map(waiter), unlisted ? `and ${unlisted} more` : waiters.length ? null : "–"));
  };
  $("services-section").hidden = !found.length;
  patch($("services"), found.map(line));
  showRest($("more-services"), all ? all.count - found.length : 0);
  $("ttl-note").hidden = !all?.ttl_note;
  patch($("ttl-note"), codeIn(all?.ttl_note || ""));
}
function showRest(node, rest) {
  node.hidden = !rest;
  patch(node, [document.createTextNode(`and ${rest} more: `), el("a", { href: "/locks" }, "/locks")]);
}
function renderLocks(status) {
  const table = status.summary?.table, found = table?.locks || [], age = status.summary?.age_seconds;
  const waiters = lock => [...lock.waiting, ...(lock.waiter_count > lock.waiting.length ? [`${lock.waiter_count - lock.waiting.length} more`] : [])].join(", ") || "–";
  const renewal = lock => lock.silent_seconds === null ? state("alive", null, "renewed")
    : state("dead", `expires in ${duration(lock.seconds_left - age)}`, "not renewed");
  $("locks-section").hidden = !found.length;
  patch($("locks"), found.map(lock => row({}, head(lock.lock), cell("Holder", "half", nodeLink(lock.holder)), cell("State", "half", renewal(lock)),
    cell("Held for", "n half", duration(lock.since_seconds + age)), cell("Fencing token", "n half", String(lock.token)), cell("Waiters", "wide", waiters(lock)))));
  showRest($("more-locks"), table ? table.lock_count - found.length : 0);
}
/* The history can be large and comes from the leader, so it is polled less often than the rest. */
const MAX_JOB_ROWS = 50, JOBS_INTERVAL = 3000;
let jobsDueAt = 0;
async function fetchJobs(status) {
  if (!status.leader_id || status.leader_lost || performance.now() < jobsDueAt) return;
  jobsDueAt = Infinity;
  const start = performance.now(), found = await get("/jobs").then(response => response.jobs, () => null);
  jobsDueAt = performance.now() + Math.max(JOBS_INTERVAL, 20 * (performance.now() - start));
  if (found) renderJobs(found.filter(job => job.runs.length));
}
function renderJobs(jobs) {
  const failed = run => run.outcome === "finished" ? run.exit_status > 0 : run.outcome !== "running";
  const result = run => run.exit_status === null || run.outcome !== "finished" ? humanize(run.outcome) : failed(run) ? `failed (exit ${run.exit_status})` : "success";
  const time = unix => clock(new Date(1000 * unix));
  const cells = (job, run) => [
    head(job.job, ...(job.user === "root" ? [] : [el("span", { class: "tag" }, job.user)])),
    cell("Result", "half", state(failed(run) ? "dead" : run.outcome === "running" ? "running" : "alive", null, result(run))),
    cell("Node", "half", nodeLink(run.node)), cell("Started", "half", time(run.started_unix)), cell("Duration", "n half", duration(run.duration_seconds))];
  const shown = [...jobs].sort((a, b) => failed(b.runs[0]) - failed(a.runs[0])).slice(0, MAX_JOB_ROWS);
  const earlier = jobs.flatMap(job => job.runs.slice(1).map(run => [job, run])).sort((a, b) => b[1].token - a[1].token).slice(0, MAX_JOB_ROWS);
  $("job-list").hidden = !jobs.length;
  $("earlier-runs").hidden = !earlier.length;
  setText($("jobs-about"), `The latest run of each job, failures first${jobs.length > shown.length ? `: ${shown.length} of ${jobs.length}` : ""}.`);
  patch($("jobs"), shown.map(job => row({}, ...cells(job, job.runs[0]), cell("Last success", "wide", job.last_success_unix === null ? "never" : time(job.last_success_unix)))));
  patch($("runs"), earlier.map(([job, run]) => row({}, ...cells(job, run))));
}
function renderElections(status, election) {
  const past = election.last_elections;
  const line = record => {
    const granted = Object.values(record.votes).filter(vote => vote === "granted").length;
    const from = wonAt(record);
    const now = record === currentElection(), lasted = record.ended ? record.ended.lasted_seconds : null;
    const dot = record.winner && voterIndex(record.winner) >= 0 ? styled("span", { background: colour(record.winner) }) : null;
    if (dot) dot.className = "dot";
    /* Only a candidate knows the cause and the votes of its election. */
    const figures = [granted && `${granted} of ${Object.keys(record.votes).length} votes`, record.duration_seconds > 0 && duration(record.duration_seconds)].filter(Boolean).join(", ");
    const story = [record.cause !== "observed" && `${record.winner ? "Elected" : "Failed election, started"} because ${record.why}${figures && ` (${figures})`}.`,
      record.ended && !now && `Ended: ${record.ended.why}.`].filter(Boolean);
    return row({},
      head(dot, record.winner || el("span", { class: "soft" }, "none")),
      cell("Term", null, String(record.term)),
      cell("Since", null, el("span", { class: "nb" }, clock(toBrowserTime(from)))),
      cell("Duration", "n", now ? "ongoing" : record.winner && lasted !== null ? duration(lasted) : "–"),
      cell("Details", "wide story", ...story.map(line => el("div", {}, ...codeIn(line)))));
  };
  patch($("elections"), past.slice(0, RECENT_ELECTIONS).map(line));
  patch($("earlier"), past.slice(RECENT_ELECTIONS).map(line));
  $("elections-table").tHead.rows[0].lastElementChild.hidden = !$("elections").querySelector(".story div");
  $("older").hidden = past.length <= RECENT_ELECTIONS;
  setText($("older").firstElementChild, `${past.length - RECENT_ELECTIONS} earlier`);
  $("no-elections").hidden = past.length > 0;
  $("elections-table").hidden = !past.length;
  patch($("no-elections"), [document.createTextNode("No elections have been recorded since this node started.")]);
  renderTimeline(past);
}
function renderTimeline(past) {
  const box = $("band"), won = past.filter(record => record.winner);
  box.hidden = !won.length;
  if (!won.length) { setText($("from"), ""); setText($("to"), ""); return; }
  const now = Date.parse(data.status.timestamp), first = Math.min(...past.map(record => Date.parse(record.started_at))), all = Math.max(1, now - first);
  const at = moment => 100 * Math.min(1, Math.max(0, (moment - first) / all));
  const parts = [...won].reverse().map((record, index, list) => {
    const from = wonAt(record).getTime(), next = list[index + 1] ? wonAt(list[index + 1]).getTime() : now;
    /* If the end is unknown, assume that it led until its successor was elected. */
    const to = record.ended ? Date.parse(record.ended.at) : next;
    const wide = at(Math.min(to, next)) - at(from);
    const part = styled("span", { left: `${at(from)}%`, width: `${Math.max(0, wide)}%`, background: colour(record.winner) }, record.winner);
    if (wide < 9) part.className = "narrow";
    return part;
  });
  const failed = past.filter(record => !record.winner).map(record => styled("i", { left: `${at(Date.parse(record.started_at))}%` }));
  patch(box, [...parts, ...failed]);
  setText($("from"), clock(toBrowserTime(new Date(first))));
  setText($("to"), "now");
}
function renderMatrix(status, election) {
  /* Numbered as in the list of voters. */
  const ids = election.priority.map(entry => entry.node_id), rows = data.members.voter_reachability;
  const top = el("tr", {}, el("td", { class: "mute", hidden: true }), el("th", { scope: "col" }, el("span", { class: "sr" }, "Reported by")),
    ...ids.map((id, at) => el("th", { scope: "col", title: id }, el("span", { "aria-hidden": "true" }, String(at + 1)), el("span", { class: "sr" }, id))));
  patch($("matrix").tHead, [top]);
  patch($("matrix").tBodies[0], ids.map((by, at) => {
    const report = rows[by];
    const cells = ids.map(of => {
      if (of === by) return el("td", { class: "own" }, el("span", { class: "sr" }, "itself"));
      if (!report) return el("td", { class: "mute", title: `No report from ${by}` }, "?", el("span", { class: "sr" }, " not reported"));
      const heard = report.hears[of];
      if (!heard) return el("td", { class: "deaf", title: `${by} cannot reach ${of}` }, "\u2715", el("span", { class: "sr" }, " unreachable"));
      const loss = heard.packet_loss_rate_up_to, lossy = loss > normalLoss;
      const kind = lossy ? "lossy" : heard.rtt_ms_below > 256 ? "slow" : null;
      return el("td", { class: kind, title: `${by} to ${of}: round trip below ${heard.rtt_ms_below} ms, packet loss up to ${Math.round(100 * loss)}%` },
        `< ${heard.rtt_ms_below}`, lossy ? el("small", {}, `\u2264 ${Math.round(100 * loss)}%`) : null);
    });
    const gone = report && by !== status.node_id && !status.voters[by].alive;
    const age = report ? `reported ${duration(Math.round(report.told_seconds_ago)).replace(/\.\d+/, "")} ago${gone ? ", now unreachable" : ""}` : "not reported";
    return el("tr", { class: gone ? "gone" : null }, el("th", { scope: "row" }, el("span", { class: "no" }, `${at + 1} `), by, el("small", {}, age)), ...cells);
  }));
}
function renderObservers(status) {
  const ids = new Set(status.voter_node_ids), order = { suspect: 0, dead: 1, unknown: 2, alive: 3, left: 4 };
  const list = data.members.members.filter(member => !ids.has(member.node_id))
    .sort((a, b) => (order[a.state] ?? 9) - (order[b.state] ?? 9) || (a.node_id < b.node_id ? -1 : 1));
  const counts = Object.keys(order).map(word => [list.filter(member => member.state === word).length, word]).filter(([count]) => count);
  setText($("others-about"), list.length ? `Observers do not vote or lead. ${counts.map(([count, word]) => `${count} ${word}`).join(", ")}${list.length > COLLAPSED_OBSERVERS ? "; problems are listed first" : ""}.` : "This node knows of no observers.");
  $("others-table").hidden = !list.length;
  /* A long list is truncated until the user searches or expands it. */
  const many = list.length > COLLAPSED_OBSERVERS, wanted = many ? $("find").value.trim().toLowerCase() : "";
  const found = list.filter(member => [member.node_id, ...labelsOf(member)].some(text => text.toLowerCase().includes(wanted)));
  const shown = found.slice(0, !many || showAllObservers || wanted ? MAX_OBSERVERS : COLLAPSED_OBSERVERS);
  $("find-line").hidden = !many;
  setText($("found"), wanted ? `${found.length} of ${list.length}` : "");
  $("all").hidden = !many || wanted !== "";
  setText($("all"), showAllObservers ? "Show fewer" : `Show all ${list.length}`);
  patch($("others"), shown.map(member => row({},
    head(nodeLink(member.node_id), ...(member.is_self ? [el("span", { class: "tag" }, "this node")] : []), labelTags(member)),
    cell("State", null, state(member.state, member.suspicion ? `by ${member.suspicion.by}, ${duration(member.suspicion.since_seconds)} ago` : member.declared_dead_by ? `declared by ${member.declared_dead_by}` : null)),
    cell("Round trip", "n", millis(member.rtt_ms)),
    cell("Last seen", "n", member.is_self ? "–" : member.last_seen_seconds === null ? "never" : `${duration(member.last_seen_seconds)} ago`))));
  const rest = found.length - shown.length;
  $("more").hidden = !rest || (!showAllObservers && !wanted);
  patch($("more"), [document.createTextNode(`and ${rest} more: `), el("a", { href: "/members" }, "/members")]);
}
$("find").addEventListener("input", () => { if (data) renderObservers(data.status); });
$("all").addEventListener("click", () => { showAllObservers = !showAllObservers; if (data) renderObservers(data.status); });
function renderThisNode(status, election) {
  const health = data.health, percent = value => value === null ? "–" : `${Math.round(value)}%`;
  const pairs = [["Role", status.role + (election.drained ? ", drained" : "")],
    ["Uptime", `${duration(status.uptime_seconds).replace(/\.\d+/, "")}, version ${status.version}`],
    election.why.not_leading && ["Why not the leader", election.why.not_leading],
    election.why.no_preemption && ["Why no preemption", election.why.no_preemption],
    election.preemption && ["Preemption", `by ${election.preemption.candidate}, blocked by: ${humanize(election.preemption.blocked_by)}${election.preemption.in_seconds ? `, ${duration(election.preemption.in_seconds)}` : ""}`],
    data.members.local_health > 0 && ["Network", "some of this node's probes are failing"],
    ["Machine", `disk ${percent(health.disk_percent)}, memory ${percent(health.memory_percent)}, CPU ${percent(health.cpu_percent)}`],
    ["Gossip", status.gossip.sealed ? "encrypted" : "not encrypted"],
    ["Voter set", `version ${status.voter_config_version}`]].filter(Boolean);
  patch($("this"), pairs.flatMap(([name, value]) => [el("dt", {}, name), el("dd", {}, ...commandsIn(String(value)))]));
}

/* Admin commands, shown only if the node would accept them. Each requires confirmation. */
const mode = root.dataset.posts;
const ACTIONS = {
  step_down: { path: "/election/step_down", name: "Step down", ask: () => [`Make ${data.status.node_id} step down?`, "It transfers leadership to the highest-ranked voter that is ready, and temporarily ranks last. If no voter is ready, nothing changes."] },
  transfer: { path: "/election/transfer", name: "Transfer", ask: to => [`Transfer leadership to ${to}?`, `${data.status.node_id} remains the leader until ${to} confirms that it is ready. Otherwise nothing changes.`], body: to => ({ to }) },
  drain: { path: "/election/drain", name: "Drain", ask: () => [`Drain ${data.status.node_id}?`, "It will not lead until it is resumed, even after a restart. If it is the leader, it transfers leadership first."] },
  resume: { path: "/election/resume", name: "Resume", ask: () => [`Resume ${data.status.node_id}?`, "It becomes eligible to lead again. Leadership does not move immediately."] },
};
let drawn = "";
function renderActions() {
  if (!data) return;
  const { status, election } = data, voter = status.self.is_voter;
  const now = JSON.stringify([mode, voter, status.is_leader, election.drained, status.leader_id, lost, mode === "never" ? 0 : election.priority.filter(entry => !entry.ineligible && status.voters[entry.node_id].alive).map(entry => entry.node_id).sort()]);
  if (now === drawn) return;
  drawn = now;
  const about = $("commands-about"), box = $("buttons");
  if (mode === "never" || !voter) {
    about.replaceChildren(!voter ? "Observers have no actions. Open a voter's page instead." : el("span", {}, "This node accepts no commands from here: run ", el("code", {}, "sudo ringrift-p2p step-down"), ", ", el("code", {}, "transfer"), ", ", el("code", {}, "drain"), " or ", el("code", {}, "resume"), " on its own machine."));
    box.replaceChildren(); box.hidden = true;
    return;
  }
  const parts = [];
  if (mode === "token") {
    const field = el("input", { type: "password", autocomplete: "off", id: "token", size: "24", spellcheck: "false" });
    field.value = token;
    field.addEventListener("input", () => { token = field.value; updateButtons(); });
    parts.push(el("label", {}, "Admin token", field));
  }
  const button = (verb, argument) => {
    const node = el("button", { type: "button", "data-verb": verb }, `${ACTIONS[verb].name}\u2026`);
    node.addEventListener("click", () => confirmAction(verb, argument && argument()));
    return node;
  };
  if (status.is_leader) {
    parts.push(button("step_down"));
    const before = $("transfer-to")?.value;
    const choice = el("select", { id: "transfer-to" }, ...election.priority.filter(entry => entry.node_id !== status.node_id && !entry.ineligible && status.voters[entry.node_id].alive).map(entry => el("option", { value: entry.node_id, selected: entry.node_id === before }, entry.node_id)));
    parts.push(el("label", {}, el("span", { class: "sr" }, "Transfer to"), choice, button("transfer", () => choice.value)));
  }
  parts.push(button(election.drained ? "resume" : "drain"));
  const at = status.leader_id && nodeUrl(status.leader_id);
  const where = status.is_leader || !status.leader_id ? "" : at ? el("span", {}, " Only the leader can transfer leadership: ", el("a", { href: at }, status.leader_id), ".") : ` Only the leader can transfer leadership: ${status.leader_id}.`;
  about.replaceChildren(mode === "token" ? "Commands require the admin token. It is sent with each command and never stored." : "Commands are allowed because this browser runs on the node's machine.", where);
  box.hidden = false;
  box.replaceChildren(...parts);
  updateButtons();
}
function updateButtons() {
  const off = lost || (mode === "token" && !token);
  $("buttons").querySelectorAll("button").forEach(button => { button.disabled = off; });
}
function confirmAction(verb, argument) {
  const action = ACTIONS[verb], [title, text] = action.ask(argument), box = $("ask");
  setText($("ask-title"), title); setText($("ask-text"), text); setText($("ask-yes"), action.name);
  $("ask-no").onclick = () => box.close();
  $("ask-yes").onclick = () => { box.close(); send(action, argument); };
  box.showModal();
}
async function send(action, argument) {
  const result = $("said");
  result.className = ""; setText(result, "Waiting for the response\u2026");
  try {
    const headers = { "content-type": "application/json" };
    if (mode === "token") headers.authorization = `Bearer ${token}`;
    const response = await fetch(action.path, { method: "POST", headers, body: action.body ? JSON.stringify(action.body(argument)) : "", signal: AbortSignal.timeout(15000) });
    const body = await response.json();
    result.className = response.ok ? "" : "bad";
    if (!response.ok) setText(result, `Rejected: ${body.error}`);
    else setText(result, `${body.leader_id ? `${body.leader_id} is the leader in term ${body.term}` : `No leader is known yet after term ${body.term}`}.${body.note ? ` ${body.note}.` : ""}`);
  } catch (error) {
    result.className = "bad";
    setText(result, "No response. The command may still have taken effect; check the status above.");
  }
  refresh();
}

function logEvent(event) {
  let payload;
  try { payload = JSON.parse(event.data); } catch (error) { return; }
  $("log-about").hidden = true; $("log").hidden = false;
  const time = clock(new Date(payload.at)), text = payload.text || humanize(event.type), top = $("log").firstElementChild;
  if (top && top.lastElementChild.textContent === text.replaceAll("`", "") && top.firstElementChild.textContent === time) return;
  $("log").prepend(el("li", {}, el("time", { datetime: payload.at }, time), el("span", {}, ...codeIn(text))));
  while ($("log").children.length > MAX_EVENTS) $("log").lastElementChild.remove();
}
refresh();
})();
