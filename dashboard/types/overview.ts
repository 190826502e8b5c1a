// The view of src/pages/overview.rs.

export type View = { title: string };
