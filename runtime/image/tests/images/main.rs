//! Tests with real archives, stores and registries.

mod archives;
mod building;
mod making;
mod neighbours;
mod registry;
mod store;
mod support;
