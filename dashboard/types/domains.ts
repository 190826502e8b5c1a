// The view of src/pages/domains.rs.

export type View = { title: string };
