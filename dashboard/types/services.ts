// The view of src/pages/services.rs.

export type View = { title: string };
