//! `docker login` and `logout`.

use super::args::{LoginArgs, LogoutArgs};
use rkube_api::extensions::images::{LoginRequest, is_registry};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::images::credentials;
use rkube_cli::images::login::{self, Storage, Verdict, registry_of_server};
use rkube_cli::password;

fn registry(args: &LogoutArgs) -> Result<&str> {
    let registry = registry_of_server(&args.host);
    if is_registry(registry) {
        return Ok(registry);
    }
    Err(Error::msg(format!("invalid server {:?}: expected HOST[:PORT]", args.host)))
}

pub async fn login(ctx: &Context, args: &LoginArgs) -> Result<()> {
    let registry = registry(&args.registry)?;
    let request = LoginRequest {
        registry: registry.into(),
        username: username(ctx, args)?,
        password: password(ctx, args)?,
    };
    if request.username.is_empty() || request.password.is_empty() {
        return Err(Error::msg("the user and the password must not be empty"));
    }
    let verdict = login::test(ctx, &request).await?;
    if let Storage::File(path) =
        login::store(registry, Some((&request.username, &request.password))).await?
    {
        ctx.io.note(format!("The credentials are stored unencrypted in {}.", path.display()));
    }
    match verdict {
        Verdict::Accepted => ctx.io.line("Login Succeeded"),
        Verdict::Untested(cause) => {
            ctx.io.warn(&format!(
                "the credentials are stored, but were not tested: {}",
                cause.unprefixed()
            ));
        }
    }
    Ok(())
}

fn needs_terminal() -> Error {
    Error::msg("cannot prompt without a terminal; use --username and --password-stdin")
}

fn username(ctx: &Context, args: &LoginArgs) -> Result<String> {
    if let Some(user) = &args.registry_user {
        return Ok(user.clone());
    }
    if !ctx.io.stdin_is_terminal {
        return Err(needs_terminal());
    }
    ctx.io.print_err("Username: ");
    Ok(ctx.io.read_line()?.trim().to_owned())
}

fn password(ctx: &Context, args: &LoginArgs) -> Result<String> {
    if let Some(password) = &args.registry_password {
        ctx.io.warn("other users of this machine can see --password; use --password-stdin");
        return Ok(password.clone());
    }
    if !args.password_stdin {
        return password::prompt(&ctx.io, "Password: ")?.ok_or_else(needs_terminal);
    }
    let text = rkube_api::text::decode(&ctx.io.read_stdin()?);
    let text = text.map_err(|error| Error::msg(format!("failed to read the password: {error}")))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

pub async fn logout(ctx: &Context, args: &LogoutArgs) -> Result<()> {
    let registry = registry(args)?;
    if credentials([format!("{registry}/any").as_str()]).await?.is_empty() {
        ctx.io.line(format!("Not logged in to {registry}"));
        return Ok(());
    }
    login::store(registry, None).await?;
    ctx.io.line(format!("Removing login credentials for {registry}"));
    ctx.io.note("Existing containers and Compose projects keep their copy in a Secret until they are removed.");
    Ok(())
}
