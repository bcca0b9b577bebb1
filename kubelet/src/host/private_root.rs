//! Mounts a container's root file system and volumes for one thread, so that not even a crash leaves a mount behind.

use super::mounts::common_parent;
use super::rooted::{Handle, if_exists};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rkube_cri::View;
use rkube_cri::config::Mount;
use std::path::{Path, PathBuf};
use std::{fs, io, thread};
use tokio::sync::oneshot;

const NONE: Option<&str> = None;
const ROOT_USER: (u32, u32) = (0, 0);
/// In a user namespace, a mount may gain these flags, but not lose them.
const RESTRICTED: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV).union(MsFlags::MS_NOEXEC);

pub struct PrivateRoot {
    /// A directory to mount on.
    pub scratch: PathBuf,
    pub layer: View,
    pub is_read_only: bool,
    pub mounts: Vec<Mount>,
}

impl PrivateRoot {
    /// Runs `work` with the root directory, and returns once the layer is unmounted.
    pub async fn enter(
        self,
        work: impl FnOnce(&Handle) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (reply, result) = oneshot::channel();
        thread::Builder::new().spawn(move || reply.send(self.run(work)))?;
        result.await.map_err(io::Error::other)?
    }

    fn run(mut self, work: impl FnOnce(&Handle) -> io::Result<()>) -> io::Result<()> {
        fs::create_dir_all(&self.scratch)?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        // The node's unmounts still apply to this copy.
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
        mount(Some("tmpfs"), &self.scratch, Some("tmpfs"), RESTRICTED, NONE)?;
        let failed = |error| io::Error::other(format!("failed to mount its files: {error}"));
        let result = self.assemble().map_err(failed).and_then(|root| work(&root));
        umount2(&self.scratch, MntFlags::MNT_DETACH)?;
        result
    }

    fn assemble(&mut self) -> io::Result<Handle> {
        let path = self.scratch.join("root");
        fs::create_dir(&path)?;
        mount_layer(&self.layer, &path)?;
        let root = Handle::open(&path)?;
        self.mounts.sort_by_key(|volume| Path::new(&volume.container_path).iter().count());
        for (index, volume) in self.mounts.iter().enumerate() {
            mount_volume(&root, volume, &self.scratch.join(index.to_string()))?;
        }
        if self.is_read_only {
            make_read_only(&path)?;
        }
        Ok(root)
    }
}

/// The lower layers are named relative to their common parent, because the kernel limits the options to one page.
fn mount_layer(layer: &View, target: &Path) -> io::Result<()> {
    if layer.options.iter().any(|option| option.ends_with("bind")) {
        return bind(Path::new(&layer.source), target, MsFlags::empty());
    }
    let mut options = layer.options.clone();
    for option in &mut options {
        let Some(lower) = option.strip_prefix("lowerdir=") else { continue };
        let layers = Vec::from_iter(lower.split(':').map(Path::new));
        let parent = common_parent(&layers);
        // With its mount namespace, the thread has got a working directory of its own.
        nix::unistd::chdir(&parent)?;
        let relative = layers.iter().map(|layer| layer.strip_prefix(&parent).unwrap_or(layer));
        *option =
            format!("lowerdir={}", Vec::from_iter(relative.map(Path::to_string_lossy)).join(":"));
    }
    let options = options.join(",");
    Ok(mount(Some(&*layer.source), target, Some(&*layer.kind), RESTRICTED, Some(&*options))?)
}

/// The mount gets its flags at `staging`, because another container could redirect its path in the root.
fn mount_volume(root: &Handle, volume: &Mount, staging: &Path) -> io::Result<()> {
    let source = Path::new(&volume.host_path);
    let path = Path::new(&volume.container_path);
    let target = if source.metadata()?.is_dir() {
        fs::create_dir(staging)?;
        root.create_dirs(path, ROOT_USER)?
    } else {
        fs::File::create(staging)?;
        file_mount_point(root, path)?
    };
    let depth = if volume.recursive_read_only { MsFlags::empty() } else { MsFlags::MS_REC };
    bind(source, staging, depth)?;
    if volume.readonly {
        make_read_only(staging)?;
    }
    bind(staging, &target.path(), depth)
}

fn file_mount_point(root: &Handle, path: &Path) -> io::Result<Handle> {
    if let Some(existing) = if_exists(root.resolve(path))? {
        return Ok(existing);
    }
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(root.create_dirs(parent, ROOT_USER)?.create_file(name)?.1)
}

fn bind(source: &Path, target: &Path, flags: MsFlags) -> io::Result<()> {
    Ok(mount(Some(source), target, NONE, MsFlags::MS_BIND | flags, NONE)?)
}

fn make_read_only(target: &Path) -> io::Result<()> {
    let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY | RESTRICTED;
    Ok(mount(NONE, target, NONE, flags, NONE)?)
}
