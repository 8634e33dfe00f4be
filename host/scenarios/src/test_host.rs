//! The server behind the SDKs' `TestHost`.
//!
//! A test's process starts `sprag test --pipe`, and exchanges lines of JSON with it ([`wire`]). Each `TestHost` gets the
//! real worker on a temporary engine with virtual time. The worker's handler is a relay: it asks the test's process to
//! run each task. That process keeps the state, the stubs and the effects, and has no workflow rule of its own.

mod client;
mod effects;
mod function;
mod handler;
mod host;
mod pipe;
mod project;
mod requests;
mod wire;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::Path,
    sync::Arc,
};

use self::{
    client::Client,
    handler::Relay,
    host::Host,
    pipe::Pipe,
    project::StubbedProject,
    wire::{Action, Greeting, Output, Report, Request},
};
use crate::{Problem, Project, ProjectError, Warnings, execution, file::Scenario, schedule::Schedule};

/// The configuration of the project that [`serve`] needs.
pub const CONFIG: &str = "[[endpoint]]\nname = \"sprag-test-host\"\ninbox.mode = \"transaction\"\n";

/// Each open engine has several file descriptors. The other hosts are opened again when a test uses them.
const MAX_OPEN_HOSTS: usize = 8;

/// Loads a configuration file without its handlers.
pub type ProjectLoader<'a> = &'a dyn Fn(&Path) -> Result<Box<dyn Project>, ProjectError>;

/// Answers requests until standard input ends. Must not be called from async code.
pub fn serve(project: &dyn Project, load: ProjectLoader<'_>) -> io::Result<()> {
    let pipe = Arc::new(Pipe::default());
    let project = &StubbedProject(project);
    let mut server = Server { project, load, pipe: Arc::clone(&pipe), hosts: BTreeMap::new(), open: VecDeque::new() };
    pipe.write(&Greeting { protocol: wire::PROTOCOL, version: env!("CARGO_PKG_VERSION") })?;
    while let Some(request) = pipe.read::<Request>()? {
        pipe.set_live_instance(None);
        let result = server.answer(request);
        pipe.check()?;
        pipe.write(&result.map_or_else(|problem| Output::Error(problem.text), Output::Report))?;
    }
    Ok(())
}

struct Server<'a> {
    project: &'a dyn Project,
    load: ProjectLoader<'a>,
    pipe: Arc<Pipe>,
    hosts: BTreeMap<u64, Host<'a>>,
    /// The hosts whose engines are open, from the least recently used.
    open: VecDeque<u64>,
}

impl<'a> Server<'a> {
    fn answer(&mut self, request: Request) -> Result<Report, Problem> {
        for id in &request.dropped_hosts {
            self.hosts.remove(id);
        }
        if let Action::Scenario { file, config } = &request.action {
            return self.run_scenario(&request, file, config);
        }
        let id = request.host;
        self.open.retain(|other| *other != id && self.hosts.contains_key(other));
        self.open.push_back(id);
        if self.open.len() > MAX_OPEN_HOSTS
            && let Some(oldest) = self.open.pop_front().and_then(|oldest| self.hosts.get_mut(&oldest))
        {
            oldest.close();
        }
        let mut host = match self.hosts.remove(&id) {
            Some(host) => host,
            None => self.create_host(&request)?,
        };
        let result = host.answer(request);
        self.hosts.insert(id, host);
        result
    }

    fn run_scenario(&self, request: &Request, file: &Path, config: &Path) -> Result<Report, Problem> {
        let project = (self.load)(config).map_err(Problem::error)?;
        let client = Arc::new(Client::for_scenario(Arc::clone(&self.pipe), request.options.body_limit));
        let relay = Relay::new(Arc::clone(&client), &request.handler);
        let mut warnings = Warnings::new();
        let result = Scenario::load(file).and_then(|scenario| {
            execution::execute(&*project, Arc::new(relay), &scenario, Schedule::Baseline, &mut warnings)
        });
        match result {
            Ok(_) => Ok(Report { warnings, ..Report::default() }),
            Err(problem) => Err(Problem::error(format!("{}\n{}", problem.describe(file), problem.trace.join("\n")))),
        }
    }

    fn create_host(&mut self, request: &Request) -> Result<Host<'a>, Problem> {
        let mut host = Host::new(self.project, Arc::clone(&self.pipe), &request.handler)?;
        if let Some(original) = request.copy_of.and_then(|id| self.hosts.get_mut(&id)) {
            host.copy_from(original)?;
        }
        Ok(host)
    }
}
