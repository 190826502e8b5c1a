// The view of src/pages/logs.rs.

export type View = { title: string };
