// The view of src/pages/terminal.rs, and the messages of src/terminal/.

import type { Blank, Rows } from "./frame.ts";

export type Target = {
  id: string;
  name: string;
  node: string;
  command: string;
  logs: string | null;
  is_audited: boolean;
};
export type View = {
  title: string;
  parents: { text: string; href: string }[];
  target: Target | null;
  problem: Blank | null;
  choices: Rows<Target> | null;
  can_name_container: boolean;
};

/** See src/styled.rs. */
export type Span = { text: string; class?: string; fg?: string; bg?: string; cells?: number };
export type Line = { spans: Span[]; wraps: boolean };
export type Frame = {
  clears: boolean;
  scrolled: Line[];
  changed: [index: number, line: Line][];
  rows: number;
  cursor: [column: number, row: number];
  has_cursor: boolean;
  has_application_keys: boolean;
  is_alternate: boolean;
};
export type Message =
  | { type: "started"; shell: string }
  | { type: "frame"; frame: Frame }
  | { type: "refused" }
  | { type: "end"; code: number | null; error: string | null };
