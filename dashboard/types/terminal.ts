// The view of src/pages/terminal.rs.

export type View = { title: string };
