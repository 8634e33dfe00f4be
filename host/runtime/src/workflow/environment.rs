//! The `wasi:cli/environment` import.

use sprag_core::workflow::Setting;
use wasmtime::Result;
use wasmtime_wasi::p2::bindings::cli::environment;

use crate::run_state::RunState;

impl environment::Host for RunState {
    fn get_environment(&mut self) -> Result<Vec<(String, String)>> {
        // An interpreter has its variables in its image.
        if self.shared.is_initialized {
            return Ok(Vec::new());
        }
        self.note_read(|| Setting::AllVariables);
        Ok(self.shared.config.env.clone().into_iter().collect())
    }

    fn get_arguments(&mut self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn initial_cwd(&mut self) -> Result<Option<String>> {
        Ok(None)
    }
}
