//! `/logs/`: the files and directories below the node's `/var/log`, as plain text.

use crate::logs::var_log::ROOT;
use crate::pod::volumes::open_beneath;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use http::StatusCode;
use std::io::{self, ErrorKind};
use std::path::Path;
use tokio_util::io::ReaderStream;

type Content = BoxStream<'static, io::Result<Bytes>>;

/// Returns the content of a file or the names in a directory, or else the status code and text of an error response.
pub fn read(root: &Path, path: &str) -> Result<Content, (StatusCode, String)> {
    open(root, path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => (StatusCode::NOT_FOUND, "404 page not found\n".into()),
        ErrorKind::InvalidInput => {
            (StatusCode::FORBIDDEN, format!("only regular files below {ROOT} are served\n"))
        }
        _ => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    })
}

fn open(root: &Path, path: &str) -> io::Result<Content> {
    let file = open_beneath(root, path)?;
    if file.metadata()?.is_file() {
        return Ok(ReaderStream::new(tokio::fs::File::from_std(file)).boxed());
    }
    let mut lines = Vec::new();
    for entry in root.join(path).read_dir()? {
        let entry = entry?;
        let suffix = if entry.file_type()?.is_dir() { "/" } else { "" };
        lines.push(format!("{}{suffix}\n", entry.file_name().display()));
    }
    lines.sort();
    Ok(stream::iter([Ok(lines.concat().into())]).boxed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn files_and_directories_below_the_root_are_served() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("log");
        std::fs::create_dir_all(root.join("apt")).unwrap();
        std::fs::write(root.join("syslog"), "line\n").unwrap();
        std::os::unix::fs::symlink(dir.path(), root.join("up")).unwrap();
        for (path, expected) in [("", "apt/\nsyslog\nup\n"), ("syslog", "line\n")] {
            assert_eq!(read(&root, path).unwrap().next().await.unwrap().unwrap(), expected);
        }
        let status = |path| read(&root, path).err().unwrap().0;
        assert_eq!(["none", "..", "/", "up"].map(status), [404, 403, 403, 403]);
    }
}
