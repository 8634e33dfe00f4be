//! Announces that a host is ready, stopping or stopped: to commands, to the service manager and in the output.

use std::{net::SocketAddr, rc::Rc, time::Instant};

use sprag_runtime::Runtime;
use sprag_worker::Stop;

use crate::{
    failure::Failure,
    hostfile::HostFile,
    lifecycle::{Ending, Part, StopPhase, StopStep},
    network::Reached,
    persistent::HostFileSlot,
    plan::Plan,
    say, service,
};

/// Must start after every part that clients use.
pub(crate) struct AnnouncementPart {
    pub plan: Plan,
    pub api_address: SocketAddr,
    pub addresses: Reached,
    pub token: String,
    pub sign_in_link: String,
    pub wasm: Runtime,
    pub host_file: HostFileSlot,
    pub began: Instant,
}

impl AnnouncementPart {
    fn write_host_file(&self) -> Result<(), Failure> {
        let file = HostFile {
            address: format!("http://{}", self.api_address),
            token: self.token.clone(),
            pid: std::process::id(),
            amqp: self.addresses.amqp,
            administration: self.addresses.administration,
            applications: self.addresses.applications.map(|address| format!("http://{address}")),
        };
        let folder = &self.plan.folder;
        let written = file.write(folder, &self.plan.config.host.data).map_err(|error| {
            Failure::failed(format!("cannot write .sprag/host.json in {}: {error}", folder.display())).code("SPR0403")
        })?;
        match &mut *self.host_file.borrow_mut() {
            Some(previous) => previous.replace(written),
            empty => *empty = Some(written),
        }
        Ok(())
    }
}

impl Part for AnnouncementPart {
    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        self.write_host_file()?;
        let took = self.began.elapsed();
        say::ready(&self.plan, self.api_address, &self.sign_in_link, &self.addresses, self.wasm.mode(), took);
        service::tell("READY=1");

        let Self { plan, host_file, .. } = *self;
        let plan = Rc::new(plan);
        let stopping_plan = Rc::clone(&plan);
        Ok(vec![
            on_exit(StopPhase::AnnounceStopping, move || {
                say::stopping(&stopping_plan);
                service::tell("STOPPING=1");
            }),
            on_exit(StopPhase::AnnounceStopped, move || {
                *host_file.borrow_mut() = None;
                say::stopped(&plan);
            }),
        ])
    }
}

/// A step that a restart skips.
fn on_exit(phase: StopPhase, announce: impl FnOnce() + 'static) -> StopStep {
    StopStep::new(phase, async move |ending| {
        if ending == Ending::Exit {
            announce();
        }
        Ok(())
    })
}
