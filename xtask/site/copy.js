/**
 * Returns the text of a block of code. Of a session, returns only the commands, without their prompts and output.
 * @param {Element} block
 */
function textToCopy(block) {
  const copy = /** @type {Element} */ (block.cloneNode(true));
  const printed = copy.querySelectorAll(".gp, .go");
  for (const part of printed) part.remove();
  return printed.length > 0 ? copy.textContent.replace(/\n+/g, "\n") : copy.textContent;
}

/** @param {Element} block */
function addCopyButton(block) {
  const button = document.createElement("button");
  button.className = "copy";
  button.textContent = "Copy";
  button.addEventListener("click", async () => {
    try {
      await navigator.clipboard.writeText(textToCopy(block));
      button.textContent = "Copied";
    } catch {
      button.textContent = "The browser refuses to copy";
    }
  });
  button.addEventListener("blur", () => {
    button.textContent = "Copy";
  });
  block.before(button);
}

for (const block of document.querySelectorAll(".codehilite pre")) addCopyButton(block);
