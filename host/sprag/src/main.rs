//! The `sprag` command.
//!
//! Start reading at [`cli`], which lists the commands. [`dispatch`] calls their implementations in [`verbs`], which use
//! [`client`] to reach a running host, and [`sprag_assembly`] to start one. Results go to stdout and everything else to
//! stderr. [`sprag_assembly::failure::Exit`] lists the exit codes.

mod args;
mod cli;
mod client;
mod dispatch;
mod live_check;
mod output;
mod verbs;

use std::process::ExitCode;

use clap::Parser as _;

/// One thread allocates a message and another frees it. With glibc's allocator, the resulting locks and fragmentation
/// cost a sixth of the throughput of `./x bench`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let exit = dispatch::run(cli::Cli::parse()).unwrap_or_else(|failure| {
        failure.report();
        failure.exit
    });
    ExitCode::from(exit as u8)
}
