// Messages about approvals: a person's address and topics, and the organization's sender.

import { address, ask, bodyWith, session } from "./api.js";
import { ofApprovals, pathOf } from "./approvals.js";
import { action, confirmed, el, elsewhere, field, link, reload, select, state, values } from "./dom.js";

const TITLE = "Messages about approvals";
const TOPICS = [
  ["waiting", "An approval waits for your decision"], ["asked", "You are asked to look at one"],
  ["late", "One that waits for you is late"], ["decided", "Your request was decided"],
];
const EMAIL = "email";
/** The ways on which messages can go, each with settings to begin with. */
const WAYS = [
  [EMAIL, "by email", {}], ["rest", "to a web server of yours", { url: "https://hooks.example/approvals" }],
  ["slack", "by Slack", {}], ["discord", "by Discord", {}], ["telegram", "by Telegram", {}],
  ["pagerduty", "by PagerDuty", {}], ["nats", "by NATS", {}], ["mcp", "to an MCP server", {}],
];

export function mailbox(page) {
  const { parameters, signal } = page;
  return ofApprovals("mailbox", TITLE, page, async (who) => {
    const isAdmin = await isAdministrator(who, signal);
    const [own, sender] = await Promise.all([who.me && who.api("messages/me"), isAdmin && who.api("messages/sender")]);
    const kept = { tenant_id: parameters.tenant_id };
    const toSignIn = link("Sign in as a person", "person", { organization: who.organization });
    return {
      title: TITLE,
      content: [
        el("h1", {}, TITLE), who.choice,
        own ? ownMessages(who, own.data) : el("p", {}, toSignIn, " to get messages."),
        sender && organizationsMessages(who, sender.data),
        el("p", {}, link("All approvals", "approvals", kept),
          session.isOpen && [" · ", link("What became of each message", "deliveries")]),
        elsewhere("bowline approvals messages ADDRESS --about waiting,late", address(pathOf("messages/me"))),
      ],
    };
  });
}

/** Whether the node lets who asks set how messages go. */
async function isAdministrator({ me }, signal) {
  if (me) return me.roles.includes("ADMIN");
  const { permissions, store_ids: stores } = await ask("/session", { signal });
  return permissions.includes("admin") && stores.length === 0;
}

/** The person's own choice; none is given where the person gets no messages. */
function ownMessages(who, chosen) {
  const isChosen = (topic) => chosen === null || chosen.about.includes(topic);
  const form = el("form", { class: "sign-in", onsubmit: (submitted) => submitted.preventDefault() },
    field("Email address", "email", chosen?.email, { type: "email", required: true, autocomplete: "email" }),
    el("fieldset", {}, el("legend", {}, "Tell me when"),
      TOPICS.map(([topic, told]) => field(told, topic, "on", { type: "checkbox", checked: isChosen(topic) }))));
  const choose = async () => {
    if (!form.reportValidity()) return undefined;
    const { email, ...topics } = values(form);
    const about = Object.keys(topics);
    if (about.length === 0) return "Choose what you want to be told.";
    await who.api("messages/me", { method: "PUT", body: { email, about } });
    reload();
    return undefined;
  };
  const end = async () => {
    await who.api("messages/me", { method: "DELETE" });
    reload();
  };
  return [
    el("h2", {}, "To you"),
    el("p", {}, chosen ? [state("active"), ` Messages go to ${chosen.email}.`] : "You get no messages."),
    form,
    el("p", { class: "actions" },
      action(chosen ? "Save" : "Get messages", choose), chosen && action("Get no messages", end)),
    el("p", { class: "quiet" }, "You get one message in 15 minutes at most. It has no link: sign in to decide."),
  ];
}

/** How the organization's messages go, for administrators; none is given where it sends none. */
function organizationsMessages(who, sender) {
  const settings = el("textarea", { name: "config", rows: 4, spellcheck: "false" });
  const show = (way) => {
    const [, , first] = WAYS.find(([name]) => name === way) ?? [];
    settings.value = JSON.stringify(way === sender?.actionType ? sender.config : first, undefined, 2);
  };
  const ways = select("They go", "actionType", WAYS, sender?.actionType ?? EMAIL);
  ways.addEventListener("change", ({ target }) => show(target.value));
  show(sender?.actionType ?? EMAIL);
  const form = el("form", { onsubmit: (submitted) => submitted.preventDefault() },
    el("div", { class: "filters" }, ways),
    el("label", { class: "known" }, el("span", {}, "Settings, as the action of a trigger has them"), settings));
  const set = async () => {
    const { actionType, config = "{}" } = values(form);
    await who.api("messages/sender", { method: "PUT", body: bodyWith({ actionType }, "config", config) });
    reload();
  };
  const end = async () => {
    const cost = "No person gets a message until a way is set again. What people have chosen is kept.";
    if (!(await confirmed("End the organization's messages?", cost, "End them"))) return undefined;
    await who.api("messages/sender", { method: "DELETE" });
    reload();
    return undefined;
  };
  return [
    el("h2", {}, "Of the organization"),
    el("p", {}, sender
      ? [state("active"), " People who have chosen an address get messages."]
      : "It sends no messages: set how they go."),
    form,
    el("p", { class: "actions" },
      action(sender ? "Change it" : "Send messages", set), sender && action("End them…", end, { class: "dangerous" })),
    elsewhere(undefined, address(pathOf("messages/sender"))),
  ];
}
