//! The contract in `wit/`, as Rust. Generated from the same files that guests use.
//!
//! These bindings serve the older supported versions too: the linker matches an import with any semver-compatible definition.
//!
//! The message goes into the guest borrowed, so that a run copies it once: into the guest's memory. Only `state`, `sql`,
//! `http`, `workflow` and `compute` are async, because only they wait for something.

wasmtime::component::bindgen!({
    inline: "
        package sprag:host;
        world everything {
            include sprag:handler/handler@0.1.7;
            import sprag:handler/state@0.1.7;
            import sprag:handler/sql@0.1.7;
            import sprag:handler/config@0.1.7;
            import sprag:handler/http@0.1.7;
            import sprag:handler/compute@0.1.7;
        }
    ",
    path: "../../wit",
    imports: {
        "sprag:handler/state": async | trappable,
        "sprag:handler/sql": async | trappable,
        "sprag:handler/http": async | trappable,
        "sprag:handler/workflow.add-note": trappable,
        "sprag:handler/workflow.add-request": trappable,
        "sprag:handler/workflow.get-undo": trappable,
        "sprag:handler/workflow.get-task-summary": trappable,
        "sprag:handler/workflow.open-step": trappable,
        "sprag:handler/workflow.return-json": trappable,
        "sprag:handler/workflow": async | trappable,
        "sprag:handler/compute": async | trappable,
        default: trappable,
    },
    exports: { default: async },
    ownership: Borrowing { duplicate_if_necessary: true },
});
