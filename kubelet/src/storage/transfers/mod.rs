//! The node's part of backups, restores, imports, exports and moves: the tasks of [`rkube_wire::volumes::tasks`].
//!
//! Each connection has a thread, which ends with it.

mod archive;
mod backup;
mod command;
mod omissions;
pub mod program;
mod restic;
mod restore;
mod retention;
mod session;
pub mod staging;
mod tasks;
mod uploads;
mod verify;

use crate::context::Context;
use rkube_streaming::link::{Frame, Receiver, Sender};
use session::Session;
use std::sync::Arc;
use tasks::Tasks;

pub fn start(context: Arc<Context>, (to, from): (Sender, Receiver)) {
    let session = Session { context, to, runtime: tokio::runtime::Handle::current() };
    std::thread::spawn(move || {
        let mut tasks = Tasks::new(&session, from);
        let Err(error) = tasks.serve();
        // The member may have closed the connection, which is the usual end.
        let _ = session.to.blocking_send(Frame::Failed(format!("{error:#}")));
    });
}
