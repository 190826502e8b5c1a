// The theme styles only tables of this class, and lets them scroll on narrow screens.
for (const table of document.querySelectorAll(".rst-content table")) table.classList.add("docutils");

// The search library takes dashes and colons for operators, and fails on a query such as --limit-memory.
document.addEventListener("DOMContentLoaded", () => {
  const send = searchWorker.postMessage.bind(searchWorker);
  searchWorker.postMessage = ({ query }) => send({ query: query.replace(/[:^~+/.]|(^|\s)-+/g, " ").replaceAll("-", "\\-") });
});
