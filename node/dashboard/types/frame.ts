// The JSON that all pages share. Times are milliseconds since 1970.

export type Icon =
  | "arrow"
  | "back"
  | "bolt"
  | "check"
  | "clock"
  | "close"
  | "copy"
  | "deploy"
  | "domain"
  | "download"
  | "edit"
  | "fault"
  | "file"
  | "history"
  | "key"
  | "leave"
  | "lock"
  | "logs"
  | "menu"
  | "more"
  | "network"
  | "node"
  | "overview"
  | "pause"
  | "people"
  | "person"
  | "play"
  | "plug"
  | "plus"
  | "pulse"
  | "refresh"
  | "scale"
  | "search"
  | "service"
  | "stack"
  | "terminal"
  | "theme"
  | "trash"
  | "undo"
  | "volume"
  | "warning";
export type Tone = "neutral" | "accent" | "ok" | "warning" | "fault";
export type Series = "series-1" | "series-2" | "series-3" | "series-4" | "series-5" | "series-6";

// src/view.rs

export type Span =
  string | { bold: string } | { code: string } | { link: string; href: string } | { ago: number } | { since: number };
export type Text = Span[];
export type Badge = { text: string; tone: Tone; icon: Icon | null };
export type Fact = { icon: Icon; text: Text };
export type Blank = { icon: Icon; tone: Tone; title: string; text: string };
/** Both are null until the first answer. After an error, `value` is the answer before it. */
export type Later<T> = { value: T | null; error: string | null };
/** One page of a table. `parameter` is the name of the page's number in the URL. */
export type Rows<T> = { rows: T[]; total: number; first: number; page: number; pages: number; parameter: string };

// src/chart.rs

export type Unit = "rate" | "percent" | "ms" | "cpus" | "bytes";
export type Chart = {
  id: string;
  title: string;
  value: string;
  note: string;
  series: Series;
  unit: Unit;
  values: (number | null)[];
};
export type Charts = { start: number; step_ms: number; charts: Chart[]; note: string };

// src/actions/dialog.rs

export type Field = {
  name: string;
  label: string;
  kind: "text" | "password" | "area" | "number" | "choice" | "choices" | "check";
  value: string[];
  options: { value: string; label: string }[];
};
export type Effect = { icon: Icon; title: string; note: string; badge: Badge | null; from: string; to: string };
export type Change = { field: string; before: string[]; after: string[] };
export type Dialog<Details = unknown> = {
  title: string;
  summary: Text;
  button: string;
  is_dangerous: boolean;
  command: string;
  fields: Field[];
  effects: Effect[];
  changes: Change[];
  notes: string[];
  warnings: string[];
  details: Details | null;
  basis: string;
  refusal: string | null;
  is_incomplete: boolean;
};
export type Done = { message: string; warnings: string[]; href: string | null; secret: string | null };
/** `error`: why the action failed when it ran. */
export type Outcome<Details = unknown> = { dialog: Dialog<Details>; done: Done | null; error: string | null };

// src/search.rs

export type Hit = { icon: Icon; text: string; note: string; href: string; action: string; object: string };

// src/pages/frame.rs

export type Frame = {
  cluster: string;
  version: string;
  caller: string;
  role: string;
  can_deploy: boolean;
  is_admin: boolean;
  services: number;
  nodes: number;
  problems: number;
  problems_tone: Tone;
  no_leader: string;
};

// src/feed.rs

/** Everything that a tab shows. `lost`: why the server does not hear from the cluster. */
export type Screen = {
  url: string;
  frame: Frame | null;
  view: unknown;
  blank: Blank | null;
  lost: { since: number; reason: string } | null;
};

// src/patch.rs

export type Patch =
  | { set: unknown }
  | { fields: [string, Patch][]; gone: string[] }
  | { rows: [string, Patch][]; order: string[] | null };
