import type { Badge, Change, Charts, Fact, Icon, Later, Rows, Text, Tone } from "./frame.ts";
import type { Cell } from "./services.ts";

export type Link = { text: string; href: string };

export type Bar = { kind: "old" | "waiting" | "starting" | "new" | "failed"; from: number };
export type Step = { id: string; name: string; href: string; cell: Cell; bars: Bar[]; note: Text };
export type Update = {
  title: string;
  pace: string;
  message: string;
  old: string;
  new: string;
  start: number;
  end: number;
  is_over: boolean;
  figures: { title: string; value: string; note: string }[];
  steps: Rows<Step>;
};

export type Help = { text: string; command: string };
export type Fit = { node: string; percent: number; free: string; short: string };
export type Why = {
  icon: Icon;
  tone: Tone;
  title: string;
  also: string;
  output: string;
  logs: string | null;
  reasons: { text: string; code: string; fits: Fit[] }[];
  helps: Help[];
};
export type Whys = { shown: Why[]; more: string; error: string | null };

export type Scaling = {
  range: string;
  rule: string;
  verdict: Later<{ summary: string; details: string[]; helps: Help[] }>;
  marks: { at: number; label: string }[];
};
export type Task = {
  id: string;
  name: string;
  cell: Cell;
  state: string;
  at: number;
  note: string;
  node: Link | null;
  revision: number;
  logs: string | null;
  terminal: string | null;
};
export type Revision = {
  number: number;
  summary: Text;
  author: string;
  at: number | null;
  was_up: boolean;
  changes: Change[];
};
export type Hop = { icon: Icon; title: string; href: string | null; note: Text; badge: Badge | null };

export type View = {
  name: string;
  stack: Link | null;
  badge: Badge;
  facts: Fact[];
  logs: string;
  terminal: string | null;
  audit: string;
  can_change: boolean;
  can_scale: boolean;
  rollback: number | null;
  update: Update | null;
  whys: Whys;
  scaling: Scaling | null;
  load: Later<Charts>;
  tasks: Rows<Task>;
  revisions: Later<Revision[]>;
  path: Hop[];
  settings: Change[];
};
