//! Operator queries and actions.
