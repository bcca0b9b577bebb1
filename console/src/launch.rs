//! The command: it checks the connection, starts the server, prints links and opens the browser.

use crate::console::Console;
use crate::login::LINK_LIFETIME;
use crate::route::Route;
use crate::server::Server;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::platform;
use rkube_kubectl::ConsoleArgs;
use std::cell::RefCell;
use std::env;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::rc::Rc;
use std::time::{Duration, SystemTime};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::sync::mpsc;

/// How often a background job checks whether it may read from the terminal again.
const STDIN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs `rkubectl console` until it is interrupted.
pub async fn run(ctx: &Context, args: &ConsoleArgs) -> Result<()> {
    let http = ctx.http().await?.clone();
    // A wrong kubeconfig is reported here and not in the browser. Every authenticated user may read this path.
    http.get("/api").await?;
    let chosen = ctx.kubeconfig().await?.choose(&ctx.flags)?;
    let is_named =
        !chosen.context.is_empty() && ctx.flags.server.is_none() && ctx.flags.cluster.is_none();
    let cluster = if is_named { chosen.context } else { http.server.clone() };
    let context = ctx.for_command(None, ctx.io.clone());
    let default_namespace = context.namespace().await?;
    let console = Rc::new(Console::new(context, http, cluster, default_namespace));

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await.map_err(|error| {
        Error::msg(format!(
            "failed to listen on 127.0.0.1:{}: {error}; choose another --port",
            args.port
        ))
    })?;
    let server =
        Rc::new(Server { console, address: listener.local_addr()?, logins: RefCell::default() });

    // The console begins with all namespaces, unless the user has chosen one.
    let configured = Some(chosen.namespace).filter(|name| name != "default");
    let namespace = ctx.flags.namespace.clone().or(configured).unwrap_or_default();
    let page = format!("http://{}{}", server.address, Route::default().with(&[("ns", &namespace)]));
    let new_link = |is_for_owner: bool| {
        let code = server.logins.borrow_mut().new_code(is_for_owner, SystemTime::now());
        let link = format!("{page}#code={code}");
        ctx.io.line(&link);
        link
    };
    let links = async {
        let browser = if args.no_browser { None } else { browser() };
        let minutes = LINK_LIFETIME.as_secs() / 60;
        ctx.io.note(format!(
            "Console for {}. This link works once, within {minutes} minutes:",
            server.console.cluster
        ));
        let link = new_link(browser.is_some());
        ctx.io.note("Press Enter for a new link, or Ctrl-C to stop.");
        let opening = async {
            if let Some(browser) = browser
                && let Err(error) = open(browser, &link).await
            {
                ctx.io.note(format!(
                    "Warning: failed to open a browser: {error}. Open this link instead:"
                ));
                new_link(false);
            }
        };
        let renewing = async {
            let mut lines = stdin_lines();
            while lines.recv().await.is_some() {
                new_link(false);
            }
        };
        tokio::join!(opening, renewing, std::future::pending::<()>());
    };
    let serving = async {
        tokio::select! {
            never = Rc::clone(&server).accept(listener) => never,
            () = links => {}
            () = platform::interrupted() => {}
        }
    };
    tokio::task::LocalSet::new().run_until(serving).await;
    Ok(())
}

/// The command that opens a URL, unless there is no display.
fn browser() -> Option<Command> {
    let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
    if let Some(program) = variable("BROWSER") {
        Some(Command::new(program))
    } else if cfg!(target_os = "macos") {
        Some(Command::new("open"))
    } else if cfg!(windows) {
        let mut command = Command::new("rundll32");
        command.arg("url.dll,FileProtocolHandler");
        Some(command)
    } else {
        variable("DISPLAY")
            .or_else(|| variable("WAYLAND_DISPLAY"))
            .map(|_| Command::new("xdg-open"))
    }
}

async fn open(mut browser: Command, link: &str) -> Result<(), String> {
    // Ctrl-C must not reach a browser that this command starts.
    #[cfg(unix)]
    browser.process_group(0);
    let program = browser.as_std().get_program().display().to_string();
    browser.arg(link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    match browser.status().await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{program}: {status}")),
        Err(error) => Err(format!("{program}: {error}")),
    }
}

/// Yields once for each line of stdin.
fn stdin_lines() -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        // Reading from the terminal would stop a background job. With SIGTTIN blocked, the read fails instead.
        #[cfg(unix)]
        if nix::sys::signal::SigSet::from(nix::sys::signal::SIGTTIN).thread_block().is_err() {
            return;
        }
        for line in std::io::stdin().lines() {
            match line {
                Ok(_) if sender.blocking_send(()).is_err() => return,
                Ok(_) => {}
                Err(_) => std::thread::sleep(STDIN_RETRY_DELAY),
            }
        }
    });
    receiver
}
