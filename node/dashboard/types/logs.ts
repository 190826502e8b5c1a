// The view of src/pages/logs.rs, and the entries of src/streams/backlog.rs.

import type { Icon, Rows, Series, Text, Tone } from "./frame.ts";
import type { Span, Target } from "./terminal.ts";

export type Group = { id: string; series: Series };
export type Subject = { services: string[] } | { task: string } | { domain: string };
export type Source = { name: string; subject: Subject; groups: Group[]; status: string; command: string };
export type Choice = { id: string; icon: Icon; name: string; note: string };
export type View = {
  title: string;
  about: string;
  parents: { text: string; href: string }[];
  source: Source | null;
  choices: Rows<Choice> | null;
  terminal: Target | null;
};

/** The first word of `id` names the output that the line belongs to. */
export type Line = {
  id: string;
  at: number;
  origin: { name: string; node: string; group: Group };
  tone: Tone;
  spans: Span[];
  is_cut: boolean;
};
export type Event = {
  id: string;
  at: number;
  shape: "running" | "starting" | "waiting" | "failed";
  tone: Tone;
  text: Text;
};
export type Entry = Line | Event;
