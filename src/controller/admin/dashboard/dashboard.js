// The dashboard. Routers choose some of its texts, so data only ever becomes text nodes, never markup.

const EVENTS_KEPT = 1000;
const EVENTS_SHOWN = 25;
const ROUTERS_PER_PAGE = 12;
const SEVERITIES = ["info", "warning", "error"];
/** The fields whose values are in the URL. */
const FILTERS = ["search", "state", "words", "severity"];
/** A connection that is silent for this long is broken, even if the browser has not noticed. */
const SILENT_MS = 8000;
const REQUEST_MS = 15000;
const TONES = {
  up: "ok", current: "ok", working: "ok",
  warning: "warn", behind: "warn", disconnected: "warn", drained: "warn", unknown: "warn", degraded: "warn",
  error: "fail", refusing: "fail", down: "fail", unreachable: "fail", failing: "fail", mute: "fail",
};

let session = {};
let cluster = null;
let fleet = null;
/** The controller whose menu is open. */
let menu = null;
/** The routers whose rows are open. */
let opened = new Set();
let events = new Map();
let showsRoutine = false;
/** The router id after which each visited page begins. */
let pages = [""];

const $ = (id) => document.getElementById(id);
const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
const time = (ms) => new Date(ms).toLocaleString("sv", { timeZoneName: "short" });
const versionOf = (list) => `${list.version.epoch}.${list.version.index}`;
const tag = (text, tone = TONES[text]) => h("span", `tag ${tone ?? ""}`, text);

function ago(ms) {
  const [size, unit] = [[864e5, "day"], [36e5, "hour"], [6e4, "minute"]].find(([size]) => ms >= 2 * size) ?? [1e3, "second"];
  return `${count(Math.max(0, Math.floor(ms / size)), unit)} ago`;
}

const facts = (pairs) => pairs.flatMap(([name, value]) => [h("dt", "", name), h("dd", "", value)]);
const button = (text, properties, classes = "") => Object.assign(h("button", classes, text), properties);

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
    else if (old.nodeName !== node.nodeName || !node.attributes) old.isEqualNode(node) || old.replaceWith(node);
    else {
      for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
        if (old.getAttribute(name) === node.getAttribute(name)) continue;
        // The content policy forbids setting a style as an attribute.
        if (name === "style") old.style.cssText = node.style.cssText;
        else if (node.hasAttribute(name)) old.setAttribute(name, node.getAttribute(name));
        else old.removeAttribute(name);
      }
      old.onclick = node.onclick;
      show(old, ...node.childNodes);
    }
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

/** Without a status, what was known about the services is outdated. */
function showVerdict({ tone, text, hint }, status) {
  showSummaries(status ?? { services: [], members: [] });
  $("verdict").className = tone;
  show($("verdict"), text);
  show($("advice"), hint && withCommands(sentence(hint)));
  document.title = tone === "ok" ? "Pilothouse" : `${text} · Pilothouse`;
}

const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;
const withCommands = (text) => text.split("`").map((part, place) => (place % 2 ? h("code", "", part) : part));

/** The controller sends the gravest problem first. A lost majority is the headline itself. */
function verdict(status, problems) {
  const majority = problems.find(({ code }) => code === "quorum");
  if (majority) return { tone: "fail", text: sentence(majority.message), hint: majority.hint };
  const spare = status.failure_tolerance;
  const risk = spare ? ` The cluster survives the failure of ${count(spare, "voter")}.` : "";
  if (!problems.length) return { tone: "ok", text: `No problems.${risk}` };
  const needs = `${count(problems.length, "problem")} need${problems.length === 1 ? "s" : ""} attention.`;
  return { tone: TONES[problems[0].severity], text: needs + risk };
}

function figures({ members, services }, problems) {
  const of = (state) => fleet?.by_state.find((group) => group.name === state)?.count ?? 0;
  const up = members.filter((member) => member.state === "up").length;
  const figure = (name, number, tone, text = number.toLocaleString("en")) =>
    h("div", "", h("dt", "", name), h("dd", number ? tone : "", text));
  const addresses = services.flatMap((service) => service.addresses);
  const working = addresses.filter(({ state, drained }) => !drained && ["working", "standby"].includes(state)).length;
  const cutOff = services.map((service) => service.cut_off?.count ?? 0);
  const worst = ["down", "degraded", "unknown", "working"].find((state) => services.some((one) => one.state === state));
  return [
    worst && figure(services.every(({ checked }) => checked) ? "servers work" : "servers seem to work", 1, TONES[worst], `${working} of ${addresses.length}`),
    figure("controllers up", 1, up < members.length ? "fail" : "ok", `${up} of ${members.length}`),
    figure("routers up to date", of("current"), fleet?.unreachable.length ? "warn" : "ok"),
    figure("behind", of("behind"), "warn"),
    figure("routers failing", Math.max(of("refusing"), ...cutOff, failing().reduce((most, group) => Math.max(most, group.count), 0)), "fail"),
    figure("disconnected", of("disconnected"), "warn"),
    figure(problems.length === 1 ? "problem" : "problems", problems.length, TONES[problems[0]?.severity]),
  ];
}

const failing = () => fleet?.by_condition.filter(({ name }) => name === "output_stale") ?? [];

function showCluster(next = cluster) {
  const { id, status, lists, problem, problems } = (cluster = next);
  if (problem) return showVerdict({ tone: "fail", text: problem.message });
  // After a rollback, an older controller sends no problems, and has a page that finds them itself.
  if (!problems) return location.reload();
  showVerdict(verdict(status, problems), status);
  show($("figures"), figures(status, problems));
  show($("problems"), problems.map(({ severity, message, hint }) => h("li", "", tag(severity), withCommands(message), h("p", "quiet", withCommands(hint)))));
  show($("session"), `cluster ${id?.slice(0, 8) ?? "unknown"} · through ${session.controller} · as ${session.caller}`);
  showServices(status);
  const zones = [...new Set(status.members.map((member) => member.zone))].sort();
  show($("controllers"), zones.map((zone) => h("fieldset", "zone", zone && h("legend", "", `zone ${zone}`),
    h("ul", "", status.members.filter((member) => member.zone === zone).map((member) => controller(member, status))))));
  show($("list"), status.list_index ? h("strong", "", `List ${status.epoch}.${status.list_index}`) : "No list is known yet.");
  show($("services"), facts(services(status.members)));
  show($("spread"), chart(lists[0]));
  show($("timeline"), lists.slice(0, 3).map(listEntry));
}

/** What clients get, the worst first. Controllers before 0.9 send no summary. */
function showSummaries({ services, members }) {
  const isGrave = ({ name }) => members.some(({ conditions }) =>
    conditions.some(({ severity, subject }) => severity === "error" && subject === `service ${name}`));
  const tone = (service) => (isGrave(service) ? "fail" : service.unconfirmed ? "warn" : TONES[service.state]);
  const sorted = ["fail", "warn", "ok"].flatMap((wanted) => services.filter((service) => tone(service) === wanted));
  show($("summaries"), sorted.map((service) => h("li", "",
    h("strong", tone(service), service.summary || `${service.name} is ${service.state}`))));
}

/** Without a check, "working" rests on connections that may be old. */
const stateTag = (state, { checked }) => tag(state === "working" && !checked ? "unchecked" : state);

function showServices({ services, unreporting }) {
  $("applications").hidden = !services.length;
  show($("addresses"), services.map((service) => {
    const kind = service.primary ? "one primary" : service.checked ? "checked" : "no check: only the routers' connections tell";
    return h("div", "service",
      h("h3", "", service.name, stateTag(service.state, service), service.unconfirmed && tag("unconfirmed", "warn"), h("span", "quiet", kind)),
      h("ul", "rows", service.addresses.map((one) => address(one, service))));
  }));
  show($("unreporting"), unreporting && `${count(unreporting.count, "router")} cannot report connections, among them ${unreporting.examples.join(", ")}.`);
}

function address(one, service) {
  const total = service.addresses.reduce((sum, other) => sum + other.connections, 0);
  const percent = Math.round((100 * one.connections) / (total || 1));
  const bar = h("span", TONES[one.state] ?? "quiet");
  bar.style.width = `${percent}%`;
  const role = one.state === "standby" && (service.primary ? "standby" : "fallback");
  const since = one.verdict && `${role || one.verdict} for ${ago(one.verdict_age_ms).replace(" ago", "")}`;
  const drained = one.drained_for_ms !== null && `drained ${ago(one.drained_for_ms)}`;
  const notes = [drained, !role && one.reason, since, one.routers_down && `down for ${one.routers_down} of ${count(one.routers, "router")}`,
    one.routers_mute && `mute for ${one.routers_mute} of ${count(one.routers, "router")}`];
  return h("li", "",
    h("span", "", one.address),
    h("span", "", stateTag(role || one.state, service), one.primary && tag("primary", TONES[one.state]), one.backup && tag("backup"), one.drained && tag("drained")),
    h("div", "bar", one.connections && bar),
    h("span", "", count(one.connections, "connection"), total && ` · ${percent} %`),
    h("span", "quiet", notes.filter(Boolean).join(" · ")));
}

/** Each name with its addresses. */
function services(members) {
  // An address that several members list is drained only if all of them are.
  const all = new Map();
  for (const member of members) {
    for (const { name, addresses } of [{ name: "(controllers)", addresses: member.router }, ...member.services]) {
      const drained = all.get(name) ?? new Map();
      addresses.forEach((at) => drained.set(at, (drained.get(at) ?? true) && member.drained));
      all.set(name, drained);
    }
  }
  return [...all.keys()].sort().map((name) => [name, [...all.get(name)].map(([at, drained]) => h("div", "", at, " ", drained && tag("drained")))]);
}

function chart(list) {
  const most = Math.max(0, ...(list?.spread ?? []).map(([, sessions]) => sessions));
  const column = ([end_ms, sessions], place) => {
    const bar = h("span", "");
    bar.style.height = `${(3 * sessions) / most}rem`;
    const end = place === list.spread.length - 1 ? "later" : end_ms < 1000 ? `${end_ms} ms` : `${end_ms / 1000} s`;
    return h("div", "", sessions && sessions.toLocaleString("en"), bar, end);
  };
  if (!most) return [];
  return [h("figcaption", "", `Sessions of this controller that acknowledged ${versionOf(list)} within`), h("div", "chart", list.spread.map(column))];
}

function listEntry(list) {
  const learners = list.controllers.filter((id) => !list.voters.includes(id));
  const spread = list.converged_ms === null ? "" : ` · last acknowledged after ${list.converged_ms} ms`;
  return h("li", "",
    h("strong", "", versionOf(list)), ` voters ${list.voters.join(", ")}`, learners.length && `; learners ${learners.join(", ")}`,
    list.changes && h("p", "", list.changes),
    h("p", "quiet", time(list.at_ms), spread));
}

function controller(member, status) {
  const leads = member.id === status.leader;
  const groups = fleet?.by_controller.filter((group) => group.controller === member.id) ?? [];
  const tone = (group) => (group.name === fleet.list ? "ok" : "warn");
  const held = (group) => (/^\d/.test(group.name) ? `list ${group.name}` : group.name);
  const share = (group) => {
    const part = h("span", tone(group));
    part.style.flexGrow = group.count;
    return part;
  };
  const isOpen = menu === member.id;
  const toggle = () => {
    menu = isOpen ? null : member.id;
    showCluster();
  };
  return h("li", leads ? "leader" : TONES[member.state] === "fail" ? "down" : "",
    h("h3", "", member.name, session.token && button("Actions", { ariaLabel: `Actions for ${member.name}`, ariaExpanded: isOpen, onclick: toggle })),
    isOpen && h("div", "menu", actions(member, leads)),
    h("p", "", tag(member.state), tag(leads ? "leader" : member.role), member.drained && tag("drained")),
    h("p", "quiet", `id ${member.id} · version ${member.software_version || "unknown"}`),
    h("p", "", replication(member, status)),
    h("div", "bar", groups.map(share)),
    h("p", "", groups.length ? groups.map((group) => tag(`${count(group.count, "router")} with ${held(group)}`, tone(group))) : fleet?.unreachable.includes(member.id) ? "Routers unknown" : "No routers"));
}

function replication(member, { leader, members, term }) {
  const others = members.filter((other) => other.id !== leader && other.state === "up").map((other) => other.id);
  if (member.id === leader) return `→ replicates to ${others.join(", ") || "no member"} in term ${term}`;
  if (member.state !== "up" && member.last_contact_ms) return `Last contact ${ago(member.last_contact_ms)}`;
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
    const action = label.toLowerCase();
    const title = `pilothouse cluster ${action} ${action === "transfer" ? "--to " : ""}${member.id}`;
    const ariaLabel = `${label} ${action === "transfer" ? "leadership to " : ""}${member.name}`;
    const onclick = ({ target }) => propose(target, { action, controller: member.id });
    return button(label, { title, ariaLabel, onclick }, ["demote", "remove"].includes(action) ? "danger" : "");
  });
}

/** The action that the dialog shows. A late response about another one must not change the dialog. */
let proposed = null;

function propose({ ariaLabel, title, className }, action) {
  const send = (dry_run, done) => {
    $("confirm").disabled = true;
    show($("plan"), dry_run ? "Checking…" : "Working…");
    const headers = { "content-type": "application/json", "x-pilothouse-token": session.token };
    api("actions", { method: "POST", headers, body: JSON.stringify({ ...action, dry_run }) }).then(
      (plan) => proposed === action && done(plan),
      (problem) => proposed === action && show($("plan"), h("p", "fail", problem.message), h("p", "quiet", problem.hint)));
  };
  proposed = action;
  show($("action-title"), ariaLabel);
  show($("command"), title);
  $("confirm").className = className;
  // The dialog returns the focus to the button of the menu.
  document.querySelector("h3 [aria-expanded=true]")?.focus();
  closeMenu();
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
  if (problem) return show($("convergence-text"), problem.message);
  if (cluster) showCluster();
  const gaps = routers.unreachable.map((id) => ` Controller ${id} did not report.`).join("");
  show($("convergence-text"), `${routers.current.toLocaleString("en")} of ${count(routers.connected, "connected router")} hold ${routers.list}.${gaps}`);
  $("convergence").value = routers.current / (routers.connected || 1);
  const next = upgrade.blockers.length ? `is blocked: ${upgrade.blockers.join("; ")}` : "is ready: pilothouse cluster upgrade finalize";
  show($("upgrade"), `Feature level ${upgrade.feature_level}. `, upgrade.target > upgrade.feature_level ? `Level ${upgrade.target} ${next}` : "Nothing to finalize.");
  // A page costs the cluster as much as a count, so it is only fetched again after a change.
  const counted = JSON.stringify([routers.by_state, routers.by_controller, routers.by_software, routers.by_condition]);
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
  const draw = () => show($("routers"), routers.flatMap((router) => rows(router, draw)));
  draw();
  show($("page"), message ?? (routers.length ? `Page ${pages.length}` : "No router matches."));
  $("previous").disabled = pages.length === 1;
  $("next").disabled = !more;
  const shown = pages;
  $("previous").onclick = () => turnTo(shown.slice(0, -1));
  $("next").onclick = () => turnTo([...shown, routers.at(-1).id]);
}

function rows(router, draw) {
  const isOpen = opened.has(router.id);
  const onclick = () => {
    opened[isOpen ? "delete" : "add"](router.id);
    writeUrl();
    // An open row shows the last contact, which must be fresh.
    draw();
    showRouters();
  };
  const id = button(router.id, { ariaExpanded: isOpen, onclick });
  const cells = [id, tag(stateOf(router)), router.held, router.controllers.join(", "), router.software_version];
  const row = h("tr", "", cells.map((cell) => h("td", "", cell || "-")));
  if (!isOpen) return [row];
  const { labels, zone, conditions, certificate, applied } = router;
  const all = (texts) => (texts.length ? texts.map((text) => h("div", "", text)) : "none");
  const details = h("dl", "facts", facts([
    ["labels", all(Object.entries(labels).sort().map((label) => label.join("=")))],
    ["zone", zone || "none"],
    ["outputs", applied === null ? "use the held list" : `use ${applied ? `list ${applied}` : "no list yet"}`],
    ["conditions", all(conditions.map(({ code, severity }) => [tag(severity), code]))],
    ["certificate", certificate ? `${certificate.state}, ends ${time(certificate.not_after_s * 1000)}` : "unknown"],
    ["last contact", lastContact(router)],
  ]));
  return [row, h("tr", "", Object.assign(h("td", "", details), { colSpan: 5 }))];
}

function lastContact({ last_heard_ms, silent_ms, silence_is_capped }) {
  const ms = last_heard_ms ?? silent_ms ?? null;
  if (ms === null) return "no session";
  return (silence_is_capped ? "before " : "") + time(Date.now() - ms);
}

function stateOf(router) {
  if (router.banned) return "banned";
  if (!router.controllers.length && router.watches?.length) return "watching";
  if (!router.controllers.length) return router.forget_after_ms ? "departed" : "disconnected";
  if (router.current) return "current";
  return router.last_refusal ? "refusing" : "behind";
}

function turnTo(visited) {
  pages = visited;
  showRouters();
}

/** A failover needs no action, but explains what clients have seen. */
const isRoutine = ({ severity, code }) => severity === "info" && code !== "primary_changed";

function showEvents(page = { events: [] }) {
  // Several controllers report the same event, and all of them repeat theirs after a reconnect.
  for (const { source, instance, told } of page.events) {
    if (told) events.set(`${source} ${instance} ${told.number}`, { ...told, source });
  }
  events = new Map([...events].sort(([, a], [, b]) => b.at_ms - a.at_ms).slice(0, EVENTS_KEPT));
  const [words, least] = [$("words").value.trim().toLowerCase(), SEVERITIES.indexOf($("severity").value)];
  const matches = (one) => SEVERITIES.indexOf(one.severity) >= least && `${one.source} ${one.code} ${one.message}`.toLowerCase().includes(words);
  const matching = [...events.values()].filter(matches);
  // A search shows all that it finds.
  const routine = words ? [] : matching.filter(isRoutine);
  const shown = words || showsRoutine ? matching : matching.filter((one) => !isRoutine(one));
  show($("events"), shown.slice(0, EVENTS_SHOWN).map(({ phase, severity, message, hint, source, at_ms }) => h("li", "",
    phase === "over" ? tag("resolved", "ok") : tag(severity), withCommands(message),
    h("p", "quiet", `${time(at_ms)} · ${source}`, phase !== "over" && severity !== "info" && withCommands(` · ${hint}`)))));
  $("routine").disabled = !routine.length;
  $("routine").ariaExpanded = showsRoutine;
  show($("routine"), `${showsRoutine ? "Hide" : "Show"} ${count(routine.length, "routine event")}`);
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

function closeMenu() {
  if (menu === null) return;
  menu = null;
  showCluster();
}

function writeUrl() {
  const filled = FILTERS.map((id) => [id, $(id).value]).filter(([, value]) => value);
  history.replaceState(null, "", `#${new URLSearchParams([...filled, ...[...opened].map((id) => ["open", id])])}`);
}

function readUrl() {
  const given = new URLSearchParams(location.hash.slice(1));
  for (const id of FILTERS) $(id).value = given.get(id) ?? "";
  opened = new Set(given.getAll("open"));
}

let typing = null;
function filter() {
  writeUrl();
  showEvents();
  clearTimeout(typing);
  typing = setTimeout(turnTo, 200, [""]);
}

readUrl();
for (const id of FILTERS) $(id).oninput = filter;
onhashchange = () => {
  readUrl();
  filter();
};
onkeydown = ({ key }) => key !== "Escape" || closeMenu();
onclick = ({ target }) => target.closest("h3 button, .menu") || closeMenu();
$("routine").onclick = () => {
  showsRoutine = !showsRoutine;
  showEvents();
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
  showVerdict({ tone: "fail", text: `${reason}. This page is outdated; retrying.` });
  await new Promise((resume) => setTimeout(resume, 500 + 1000 * Math.random()));
}
