// The view of src/pages/service.rs.

export type View = { title: string };
