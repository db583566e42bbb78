// Warn while refreshes fail, so that old numbers are not mistaken for current ones.
const stale = document.getElementById("stale");
document.addEventListener("htmx:after:request", (event) => {
  stale.hidden = event.detail.ctx.response.status < 400;
});
document.addEventListener("htmx:error", () => {
  stale.hidden = false;
});

// Do not refresh a hidden tab, or while the user is selecting text.
document.addEventListener("htmx:before:request", (event) => {
  if (document.hidden || !document.getSelection().isCollapsed) event.preventDefault();
});
