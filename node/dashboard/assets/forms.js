// Questions, notices, copy buttons and the editor. Forms are sent from here, so that a refused one keeps what was typed.

import { html, parse } from "./dom.js";
import { Refusal, bodyOf } from "./poll.js";

const NOTICE_MS = 6000;

// `allow`: the consequences to which the person has agreed.
async function send(form, allow) {
  const button = form.querySelector("button");
  form.querySelector("[role=alert]")?.remove();
  button.disabled = true;
  try {
    const body = new URLSearchParams(new FormData(form));
    if (allow) body.set("allow", allow);
    const response = await fetch(form.getAttribute("action"), { method: "POST", body });
    const text = await bodyOf(response);
    delete form.dataset.dirty;
    if (!response.redirected) document.querySelector("main").replaceWith(parse(text).querySelector("main"));
    else if (response.url === location.href.split("#")[0]) location.reload();
    else location.assign(response.url);
  } catch (error) {
    if (error.allow && confirm(`${error.message}\n\nGo on anyway?`)) return await send(form, error.allow);
    const reason = error instanceof Refusal ? error.message : "The node did not respond. The change may or may not have been made.";
    const alert = html("p", { class: "wide banner bad", role: "alert" }, reason);
    form.append(alert);
    alert.scrollIntoView({ block: "nearest" });
  } finally {
    button.disabled = false;
  }
}

addEventListener("submit", (event) => {
  const question = event.target.closest("[data-question]")?.dataset.question;
  if (question && !confirm(question)) event.preventDefault();
  else if (event.target.matches(".fields, [action$='/rollback']")) {
    event.preventDefault();
    send(event.target);
  }
});

addEventListener("input", (event) => event.target.closest("form.fields")?.toggleAttribute("data-dirty", true));

addEventListener("beforeunload", (event) => {
  if (document.querySelector("form[data-dirty] [data-editor]")) event.preventDefault();
});

// Tab still leaves the editor, for those who have no mouse. Enter keeps the indentation, and Ctrl+Enter deploys.
addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.isComposing || !event.target.matches("[data-editor] textarea")) return;
  event.preventDefault();
  const { form, value, selectionStart } = event.target;
  if (event.ctrlKey || event.metaKey) return form.querySelector("button").click();
  const line = value.slice(0, selectionStart).split("\n").at(-1);
  // Unlike setting the value, this can be undone.
  document.execCommand("insertText", false, "\n" + line.match(/^[ \t]*/)[0]);
});

addEventListener("click", async (event) => {
  if (!event.target.matches("[data-copy]")) return;
  const text = event.target.previousElementSibling;
  try {
    await navigator.clipboard.writeText(text.textContent);
    show("Copied.");
  } catch {
    getSelection().selectAllChildren(text);
  }
});

addEventListener("click", (event) => event.target.matches("[data-print]") && print());

function show(text) {
  document.getElementById("notice")?.remove();
  const notice = html("p", { id: "notice", role: "status" }, text);
  notice.onclick = () => notice.remove();
  document.body.append(notice);
  if (!text.includes("Warning:")) setTimeout(notice.onclick, NOTICE_MS);
}

const secure = location.protocol === "https:";
const cookie = secure ? "__Host-muster_notice=" : "muster_notice=";
const notice = document.cookie.split("; ").find((pair) => pair.startsWith(cookie));
if (notice) {
  document.cookie = `${cookie}; Path=/; Max-Age=0${secure ? "; Secure" : ""}`;
  show(decodeURIComponent(notice.slice(cookie.length)));
}
