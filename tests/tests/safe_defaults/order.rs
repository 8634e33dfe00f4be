//! A session passes a message only if it succeeded, or its handler or an operator chose to pass it.
