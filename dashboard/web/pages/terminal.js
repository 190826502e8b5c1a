import { heading } from "../ui.js";

/** @import { View } from "../../types/terminal.ts" */

/** @type {import("../routes.js").Page<View>} */
export const page = {
  title: (view) => view.title,
  draw: (view) => heading(view.title),
};
