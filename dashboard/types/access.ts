// The view of src/pages/access.rs.

export type View = { title: string };
