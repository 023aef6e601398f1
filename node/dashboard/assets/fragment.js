// Carries the fragment of a link (`#/runs/7`) through the sign-in. A redirect keeps it by itself, but a link or a form does not.

addEventListener("DOMContentLoaded", () => {
  if (!location.hash) return;
  for (const form of document.forms) form.action += location.hash;
  for (const link of document.querySelectorAll("a[data-fragment]")) link.hash = location.hash;
  // The provider's pages drop it, so it becomes a part of the link that the dashboard remembers.
  for (const link of document.querySelectorAll("a[data-fragment-max]")) {
    const url = new URL(link.href);
    const next = url.searchParams.get("next") ?? "/ui/";
    if (next.includes("#") || location.hash.length > Number(link.dataset.fragmentMax)) continue;
    url.searchParams.set("next", next + location.hash);
    link.href = url;
  }
});
