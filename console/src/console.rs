//! What all tabs share: the user's connection to the cluster.

use crate::command::{Command, Output, Prepared};
use rkube_cli::client::Http;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::io::Io;
use rkube_process::thread;
use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

pub struct Console {
    /// The API client, with the user's credentials.
    pub http: Http,
    /// The kubeconfig's context, or else the server's URL.
    pub cluster: String,
    /// The namespace of objects that specify none.
    pub default_namespace: String,
    /// `rkubectl` and the flags that select this cluster and user.
    program: String,
    context: Context,
    states: RefCell<HashMap<TypeId, Rc<dyn Any>>>,
}

impl Console {
    pub fn new(context: Context, http: Http, cluster: String, default_namespace: String) -> Self {
        let program = Command::selecting_cluster(&context.flags).to_string();
        Console { http, cluster, default_namespace, program, context, states: RefCell::default() }
    }

    /// The value of a type that is kept for as long as the console runs.
    pub fn state<T: Default + 'static>(&self) -> Rc<T> {
        let mut states = self.states.borrow_mut();
        let state = states.entry(TypeId::of::<T>()).or_insert_with(|| Rc::new(T::default()));
        Rc::clone(state).downcast().expect("states are keyed by their type")
    }

    /// Adds the console's own flags, such as `--context`, to each rkubectl command of a pipeline, so that a copied
    /// command acts on the same cluster.
    pub fn qualify(&self, line: &str) -> String {
        let qualify = |part: &str| match part.strip_prefix("rkubectl ") {
            Some(arguments) => format!("{} {arguments}", self.program),
            None => part.to_owned(),
        };
        Vec::from_iter(line.split(" | ").map(qualify)).join(" | ")
    }

    /// Runs an rkubectl command in this process. Once started, it completes even if the future is dropped.
    pub async fn execute(&self, command: &Command, stdin: &str) -> Result<Output> {
        let context = self.context.for_command(None, Io::memory("").0);
        let command = command.clone();
        let stdin = stdin.to_owned();
        let work = async move || {
            let Prepared { context, verb, stdout, stderr } =
                Prepared::new(&context, &command, &stdin)?;
            let code = rkube_kubectl::run(&context, verb).await;
            Ok(Output { code, stdout: stdout.text(), stderr: stderr.text() })
        };
        thread::run(false, work).await?.ok_or_else(internal_error)?
    }

    /// Runs work that would delay other tabs on a separate thread, with a context whose streams are in memory. Dropping
    /// the future cancels the work.
    pub async fn offload<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce(Context) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let context = self.context.for_command(None, Io::memory("").0);
        thread::run(true, async move || work(context).await).await?.ok_or_else(internal_error)?
    }
}

/// What the user sees of a panic.
pub fn internal_error() -> Error {
    Error::msg("internal error; see the output of rkubectl console")
}
