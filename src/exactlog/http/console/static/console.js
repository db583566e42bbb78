// Warn while refreshes fail, so that old numbers are not mistaken for current ones.
const stale = document.getElementById("stale");
const gone = document.getElementById("gone");
document.addEventListener("htmx:after:request", (event) => {
  const { status, headers } = event.detail.ctx.response;
  gone.hidden = !(status === 404 && headers.has("content-security-policy")); // a proxy's own 404 lacks the header
  stale.hidden = status < 400 || !gone.hidden;
});
document.addEventListener("htmx:error", () => {
  stale.hidden = false;
});

// Do not refresh a hidden tab or a deleted object, or while the user is selecting text or reading an expanded record.
const isReading = () => document.querySelector("#live details[open]") !== null;
document.addEventListener("htmx:before:request", (event) => {
  if (document.hidden || !gone.hidden || !document.getSelection().isCollapsed || isReading()) event.preventDefault();
});
document.addEventListener("htmx:before:swap", (event) => {
  if (isReading()) event.preventDefault();
});

// On a phone, the navigation is one line that scrolls.
const currentTab = document.querySelector(".top nav [aria-current]");
if (currentTab) {
  const [tab, line] = [currentTab, currentTab.parentElement].map((each) => each.getBoundingClientRect());
  currentTab.parentElement.scrollLeft += tab.left - line.left - (line.width - tab.width) / 2;
}

// A notice such as "Nothing was reset" describes one submission, so Back must not show it again.
const once = document.querySelector("[data-once]");
if (once) {
  const address = new URL(location.href);
  address.searchParams.delete(once.dataset.once);
  history.replaceState(history.state, "", address);
  window.addEventListener("pagehide", () => once.remove());
}

const remember = (facts) => history.replaceState({ ...history.state, ...facts }, "");
if (performance.getEntriesByType("navigation")[0].type !== "back_forward") history.replaceState(null, "");

// A rejected form is the response to a POST, for which Back would show the browser's error. Replacing the history entry
// turns it into a GET. That loads an empty form, so the entry also keeps what was typed.
const form = document.querySelector("form[method=post]");
if (form && ("posted" in document.body.dataset || history.state?.fields)) {
  const controls = [...form.querySelectorAll("input[name]:not([type=hidden]), textarea[name], select[name]")];
  const property = (control) => (control.type === "checkbox" ? "checked" : "value");
  const saved = history.state?.fields ?? {};
  for (const control of controls) if (control.name in saved) control[property(control)] = saved[control.name];
  form.closest("details")?.setAttribute("open", "");
  const save = () => remember({ fields: Object.fromEntries(controls.map((each) => [each.name, each[property(each)]])) });
  for (const type of ["change", "submit"]) form.addEventListener(type, save);
  save();
} else if ("posted" in document.body.dataset) remember({});

// After Back, a browser restores a form's text, but loads the page again and so gets a new token. That would write the
// record twice, for example after a lost response. So the history entry keeps the token with which it was submitted.
const submitted = document.getElementById("submitted");
if (submitted) {
  const token = submitted.parentElement.querySelector("[name=form_token]");
  token.form.addEventListener("submit", () => remember({ token: token.value }));
  window.addEventListener("pageshow", () => {
    submitted.hidden = !history.state?.token;
    if (history.state?.token) token.value = history.state.token;
  });
}

// Colour JSON. The pieces are inserted as text, so a record can never become markup.
const COLOURED_LENGTH_MAX = 200000;
const TOKEN = /("(?:[^"\\]|\\.)*"|[^\s"{}[\],:]+)/;

function colour(root) {
  for (const block of root.querySelectorAll(".json > bdi")) {
    if (block.textContent.length > COLOURED_LENGTH_MAX) continue;
    const pieces = block.textContent.split(TOKEN);
    block.replaceChildren(pieces[0]);
    for (let index = 1; index < pieces.length; index += 2) {
      const span = document.createElement("span");
      span.className = classOf(pieces[index], pieces[index + 1]);
      span.textContent = pieces[index];
      block.append(span, pieces[index + 1]);
    }
  }
}

function classOf(token, following) {
  if (following.startsWith(":")) return "json-name";
  return token.startsWith('"') ? "json-string" : "json-literal";
}

// An expanded record shows the contents of its own page, so a list carries only the start of each value.
async function expand(details) {
  const target = details.querySelector(".expanded");
  const address = details.closest("tr").querySelector("th a").href;
  target.textContent = "Loading…";
  try {
    const response = await fetch(address);
    if (!response.ok) throw new Error((await response.json()).detail);
    const contents = new DOMParser().parseFromString(await response.text(), "text/html").getElementById("contents");
    for (const link of contents.querySelectorAll("a")) link.href = new URL(link.getAttribute("href"), response.url);
    for (const element of contents.querySelectorAll("[id]")) element.removeAttribute("id");
    colour(contents);
    target.replaceChildren(...contents.children);
  } catch (error) {
    target.textContent = `The record cannot be loaded: ${error.message}`;
  }
}

document.addEventListener("toggle", (event) => event.target.matches(".value > [open]") && expand(event.target), true);
colour(document);
