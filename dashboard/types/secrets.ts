// The view of src/pages/secrets.rs.

export type View = { title: string };
