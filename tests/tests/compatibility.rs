//! Data, components and interfaces of the released version.
