// The dashboard. Routers choose some of its texts, so data only ever becomes text nodes, never markup.

const EVENTS_SHOWN = 100;
const ROUTERS_PER_PAGE = 20;
/** A connection that is silent for this long is broken, even if the browser has not noticed. */
const SILENT_MS = 8000;
const REQUEST_MS = 15000;
const TONES = {
  up: "ok", current: "ok",
  warning: "warn", behind: "warn", disconnected: "warn", drained: "warn", unknown: "warn",
  error: "fail", refusing: "fail", down: "fail", unreachable: "fail",
};

let session = {};
let fleet = null;
let events = new Map();
/** The router id after which each visited page begins. */
let pages = [""];

const $ = (id) => document.getElementById(id);
const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
const time = (ms) => new Date(ms).toLocaleString("sv");
const versionOf = (list) => `${list.version.epoch}.${list.version.index}`;
const tag = (text, tone = TONES[text]) => h("span", `tag ${tone ?? ""}`, text);

function h(name, classes, ...children) {
  const element = document.createElement(name);
  element.className = classes;
  element.append(...children.flat().filter(Boolean));
  return element;
}

/** Replaces only what differs, so that focus, selection and a screen reader's place survive an update. */
function show(parent, ...children) {
  const wanted = [...h("div", "", ...children).childNodes];
  wanted.forEach((node, place) => {
    const old = parent.childNodes[place];
    if (!old) parent.append(node);
    else if (!old.cloneNode().isEqualNode(node.cloneNode())) old.replaceWith(node);
    else if (!old.isEqualNode(node)) show(old, ...node.childNodes);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

async function api(path, options) {
  const response = await fetch(`api/v1/${path}`, { ...options, signal: AbortSignal.timeout(REQUEST_MS) });
  const late = { message: "the controller did not respond in time", hint: "a change that has begun continues" };
  const body = await response.json().catch(() => late);
  if (!response.ok) throw body;
  return body;
}

function showVerdict(tone, text) {
  $("verdict").className = tone;
  show($("verdict"), text);
}

function verdict(status, problems) {
  const respondent = status.view?.respondent ?? "leader";
  if (respondent === "blank") return ["warn", "This controller belongs to no cluster yet."];
  if (respondent === "removed") return ["fail", "This controller was removed. Open the dashboard of a member."];
  if (!status.leader) return ["fail", "This controller knows no leader. Routers keep their lists."];
  if (respondent !== "leader") return ["warn", "The leader does not respond. This may be outdated."];
  const spare = status.failure_tolerance;
  const risk = spare ? `${count(spare, "voter")} may fail.` : "Writes stop if one more voter fails.";
  return [spare && !problems.length ? "ok" : "warn", `Controller ${status.leader} leads. ${risk}`];
}

/** Each as severity, message and hint. */
function problemsOf({ members }) {
  const reported = members.flatMap((member) => member.conditions.map((one) => ({ ...one, by: member.name })));
  const isReported = ({ id }) => reported.some((one) => one.code === "member_down" && one.subject === `controller ${id}`);
  const silent = members.filter((member) => TONES[member.state] === "fail" && !isReported(member));
  const some = (group, what) => `${count(group.count, "router")} ${what}, among them ${group.examples.join(", ")}`;
  const fallbacks = fleet?.by_source.filter(({ name }) => !["newest", "unknown"].includes(name)) ?? [];
  return [
    ...silent.map(({ name }) => ["error", `${name} does not respond`, "start it, or repair the network to it"]),
    ...reported.filter((one) => one.severity !== "info").map((one) => [one.severity, `${one.by}: ${one.message}`, one.hint]),
    ...(fleet?.by_refusal ?? []).map((group) => ["error", some(group, `refusing the list (${group.name})`), "pilothouse events --router ID"]),
    ...fallbacks.map((group) => ["warning", some(group, `on a fallback (${group.name})`), "pilothouse routers show ID --live"]),
  ];
}

function showCluster({ id, status, lists, problem }) {
  if (problem) return showVerdict("fail", problem.message);
  const problems = problemsOf(status);
  showVerdict(...verdict(status, problems));
  show($("problems"), problems.map(([severity, message, hint]) => h("li", "", tag(severity), message, h("p", "quiet", hint))));
  show($("session"), `cluster ${id?.slice(0, 8) ?? "unknown"} · through ${session.controller} · as ${session.caller}`);
  show($("controllers"), status.members.map((member) => controller(member, status)));
  const inForce = `${status.epoch}.${status.list_index}`;
  const term = lists.find((list) => versionOf(list) === inForce)?.term;
  const origin = ` is in force, from the committed log entry ${status.list_index - 1}${term ? ` of term ${term}` : ""}.`;
  show($("list"), status.list_index ? [h("strong", "", `List ${inForce}`), origin] : "No list is known yet.");
  show($("timeline"), lists.slice(0, 5).map(listEntry));
}

function listEntry(list) {
  const learners = list.controllers.filter((id) => !list.voters.includes(id));
  const spread = list.converged_ms === null ? "" : ` · last acknowledged after ${list.converged_ms} ms`;
  return h("li", "",
    h("strong", "", versionOf(list)), ` voters ${list.voters.join(", ")}`, learners.length && `; learners ${learners.join(", ")}`,
    h("p", "quiet", time(list.at_ms), spread));
}

function controller(member, status) {
  const leads = member.id === status.leader;
  const groups = fleet?.by_controller.filter((group) => group.controller === member.id) ?? [];
  const tone = (group) => (group.name === fleet.list ? "ok" : "warn");
  const share = (group) => {
    const part = h("span", tone(group));
    part.style.flexGrow = group.count;
    return part;
  };
  return h("li", leads ? "leader" : TONES[member.state] === "fail" ? "down" : "",
    h("h3", "", member.name),
    h("p", "", tag(member.state), tag(leads ? "leader" : member.role), member.drained && tag("drained")),
    h("p", "quiet", `id ${member.id} · version ${member.software_version || "unknown"}`, member.zone && ` · zone ${member.zone}`),
    h("p", "", replication(member, status)),
    h("div", "bar", groups.map(share)),
    h("p", "", groups.length ? groups.map((group) => tag(`${count(group.count, "router")} with ${group.name}`, tone(group))) : "No routers"),
    session.token && h("div", "controls", actions(member, leads)));
}

function replication(member, { leader, members, term }) {
  const others = members.filter((other) => other.id !== leader && other.state === "up").map((other) => other.id);
  if (member.id === leader) return `→ replicates to ${others.join(", ") || "no member"} in term ${term}`;
  if (member.state !== "up" || !leader) return "No known contact with a leader";
  const { received_bytes, total_bytes } = member.transfer ?? {};
  if (total_bytes) return `← snapshot from ${leader}: ${Math.floor((100 * received_bytes) / total_bytes)} %`;
  return `← follows ${leader}, lag ${member.lag_entries}`;
}

function actions(member, leads) {
  const votes = member.role === "voter";
  const mayLead = votes && !leads && !member.drained && member.state === "up";
  const labels = [mayLead && "Transfer", member.drained ? "Undrain" : "Drain", votes ? "Demote" : "Promote", "Remove"];
  return labels.filter(Boolean).map((label) => {
    const [button, action] = [h("button", "", label), label.toLowerCase()];
    button.title = `pilothouse cluster ${action} ${action === "transfer" ? "--to " : ""}${member.id}`;
    button.ariaLabel = `${label} ${action === "transfer" ? "leadership to " : ""}${member.name}`;
    button.onclick = () => propose(button, { action, controller: member.id });
    return button;
  });
}

/** The action that the dialog shows. A late response about another one must not change the dialog. */
let proposed = null;

function propose(button, action) {
  const send = (dry_run, done) => {
    $("confirm").disabled = true;
    show($("plan"), dry_run ? "Checking…" : "Working…");
    const headers = { "content-type": "application/json", "x-pilothouse-token": session.token };
    api("actions", { method: "POST", headers, body: JSON.stringify({ ...action, dry_run }) }).then(
      (plan) => proposed === action && done(plan),
      (problem) => proposed === action && show($("plan"), h("p", "fail", problem.message), h("p", "quiet", problem.hint)));
  };
  proposed = action;
  show($("action-title"), button.ariaLabel);
  show($("command"), button.title);
  $("dialog").showModal();
  send(true, (plan) => {
    const [before, after] = [plan?.failure_tolerance_before, plan?.failure_tolerance_after];
    show($("plan"), plan?.steps.map((step) => h("p", "quiet", step)),
      plan && h("p", after < before ? "fail" : "", `Failure tolerance: ${before} now, ${after} afterwards.`));
    $("confirm").disabled = false;
    $("confirm").onclick = () => send(false, () => $("dialog").close());
  });
}

function showFleet({ routers, upgrade, problem }) {
  fleet = routers;
  if (problem) return show($("states"), problem.message);
  const gaps = routers.unreachable.length ? ` Controllers that did not report: ${routers.unreachable.join(", ")}.` : "";
  show($("convergence-text"), `${routers.current.toLocaleString("en")} of ${count(routers.connected, "connected router")} hold ${routers.list}.${gaps}`);
  $("convergence").value = routers.current / (routers.connected || 1);
  show($("states"), routers.by_state.map((group) => tag(`${group.count.toLocaleString("en")} ${group.name}`, TONES[group.name])));
  const next = upgrade.blockers.length ? `is blocked: ${upgrade.blockers.join("; ")}` : "is ready: pilothouse cluster upgrade finalize";
  show($("upgrade"), `Feature level ${upgrade.feature_level}. `, upgrade.target > upgrade.feature_level ? `Level ${upgrade.target} ${next}` : "Nothing to finalize.");
  // A page costs the cluster as much as a count, so it is only fetched again after a change.
  const counted = JSON.stringify([routers.by_state, routers.by_controller, routers.by_software]);
  if (counted !== lastCounted) showRouters();
  lastCounted = counted;
}

let [lastCounted, lastQuery] = ["", ""];

async function showRouters() {
  const search = { id: $("search").value.trim(), state: $("state").value, after: pages.at(-1), limit: ROUTERS_PER_PAGE };
  const query = (lastQuery = `routers?${new URLSearchParams(search)}`);
  const { routers = [], more, message } = await api(query).catch((problem) => problem);
  if (query !== lastQuery) return;
  if (message) lastCounted = "";
  const cells = (router) => [router.id, tag(stateOf(router)), router.held, router.controllers.join(", "), router.software_version];
  show($("routers"), routers.map((router) => h("tr", "", cells(router).map((cell) => h("td", "", cell || "-")))));
  show($("page"), message ?? (routers.length ? `Page ${pages.length}` : "No router matches."));
  $("previous").disabled = pages.length === 1;
  $("next").disabled = !more;
  const shown = pages;
  $("previous").onclick = () => turnTo(shown.slice(0, -1));
  $("next").onclick = () => turnTo([...shown, routers.at(-1).id]);
}

function stateOf(router) {
  if (router.banned) return "banned";
  if (!router.controllers.length) return "disconnected";
  if (router.current) return "current";
  return router.last_refusal ? "refusing" : "behind";
}

function turnTo(visited) {
  pages = visited;
  showRouters();
}

function showEvents(page) {
  // Several controllers report the same event, and all of them repeat theirs after a reconnect.
  for (const { source, instance, told } of page.events) {
    if (told) events.set(`${source} ${instance} ${told.number}`, { ...told, source });
  }
  events = new Map([...events].sort(([, a], [, b]) => b.at_ms - a.at_ms).slice(0, EVENTS_SHOWN));
  show($("events"), [...events.values()].map(({ phase, severity, message, hint, source, at_ms }) => h("li", "",
    phase === "over" ? tag("resolved", "ok") : tag(severity), message,
    h("p", "quiet", `${time(at_ms)} · ${source}`, phase !== "over" && severity !== "info" && ` · ${hint}`))));
}

/** Follows the controller until the connection ends. */
function follow() {
  const live = new EventSource("api/v1/live");
  return new Promise((end) => {
    let silence = setTimeout(end, SILENT_MS);
    live.onerror = end;
    for (const [name, handle] of Object.entries({ cluster: showCluster, fleet: showFleet, events: showEvents })) {
      live.addEventListener(name, ({ data }) => {
        clearTimeout(silence);
        silence = setTimeout(end, SILENT_MS);
        document.body.className = "";
        handle(JSON.parse(data));
      });
    }
  }).finally(() => live.close());
}

let typing = null;
$("search").oninput = $("state").onchange = () => {
  clearTimeout(typing);
  typing = setTimeout(turnTo, 200, [""]);
};
$("cancel").onclick = () => $("dialog").close();

for (;;) {
  const began = Date.now();
  let reason = "No live connection to this controller";
  try {
    // A restarted controller has another token.
    session = await api("session");
    const broke = await follow();
    // A controller ends each connection after some minutes, which is no fault.
    if (broke && Date.now() - began > 60000) continue;
  } catch (problem) {
    if (problem.reason) reason = problem.message;
  }
  document.body.className = "offline";
  showVerdict("fail", `${reason}. This page is outdated; retrying.`);
  await new Promise((resume) => setTimeout(resume, 500 + 1000 * Math.random()));
}
