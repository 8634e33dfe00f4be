//! A real PgBouncer in front of a test database.

use std::{
    fs,
    io::{self, BufRead as _, BufReader},
    net::TcpListener,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use tokio_postgres::config::{Config, Host};

use super::{Database, PASSWORD, USER, programs};

/// Stopped when dropped.
pub struct PgBouncer {
    process: Child,
    directory: PathBuf,
    port: u16,
}

impl PgBouncer {
    /// `settings` are lines of the `[pgbouncer]` section.
    pub fn start(database: &Database, settings: &str) -> Self {
        // Another process can take the port first.
        (0..5)
            .find_map(|_| Self::try_start(database, settings).expect("tests need PgBouncer: apt-get install pgbouncer"))
            .expect("PgBouncer starts")
    }

    pub fn url(&self) -> String {
        format!("postgres://{USER}:{PASSWORD}@127.0.0.1:{}/pooled", self.port)
    }

    /// Changes `pool_mode` without closing any connection.
    pub async fn set_mode(&self, mode: &str) {
        let console = super::connect(&self.url().replace("/pooled", "/pgbouncer")).await;
        console.batch_execute(&format!("SET pool_mode = '{mode}'")).await.expect("the console accepts the mode");
    }

    fn try_start(database: &Database, settings: &str) -> io::Result<Option<Self>> {
        let server: Config = database.url().parse().map_err(io::Error::other)?;
        let [Host::Tcp(host), ..] = server.get_hosts() else { return Err(io::Error::other("not a TCP server")) };
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let directory = std::env::temp_dir().join(format!("sprag-pgbouncer-{}-{port}", std::process::id()));
        fs::create_dir_all(&directory)?;
        fs::write(directory.join("users"), format!("\"{USER}\" \"{PASSWORD}\"\n"))?;
        let config = format!(
            "[databases]\npooled = host={host} port={} dbname={} user={} password='{}'\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
             auth_file = users\nadmin_users = {USER}\n{settings}\n",
            server.get_ports().first().unwrap_or(&5432),
            database.name(),
            server.get_user().unwrap_or_default(),
            String::from_utf8_lossy(server.get_password().unwrap_or_default()),
        );
        fs::write(directory.join("config"), config)?;
        let mut command = Command::new("pgbouncer");
        command.env("PATH", format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default()));
        if let Some(owner) = programs::owner() {
            command.uid(owner.uid).gid(owner.gid);
        }
        let mut process = command.arg("config").current_dir(&directory).stderr(Stdio::piped()).spawn()?;
        let log = BufReader::new(process.stderr.take().expect("stderr is piped"));
        let mut log = log.lines().map_while(Result::ok).inspect(|line| eprintln!("{line}"));
        let is_up = log.any(|line| line.contains("process up"));
        std::thread::spawn(move || log.count());
        Ok(is_up.then_some(Self { process, directory, port }))
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        if let Err(error) =
            self.process.kill().and_then(|()| self.process.wait()).and_then(|_| fs::remove_dir_all(&self.directory))
        {
            eprintln!("cannot clean up PgBouncer: {error}");
        }
    }
}
