// The view of src/pages/audit.rs.

export type View = { title: string };
