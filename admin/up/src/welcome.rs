//! The commands that `rkube up` suggests after startup. Each line works when pasted into another terminal.

use std::path::{Path, PathBuf};

/// The paths and settings that another shell needs.
pub struct Welcome {
    /// The directory of rkube's executables, if it is not in `PATH`.
    pub programs: Option<PathBuf>,
    /// The kubeconfig, if rkubectl would not find it by default.
    pub kubeconfig: Option<PathBuf>,
    pub workload: Workload,
    /// The command that kills a node.
    pub kill: String,
}

/// The workload to suggest.
pub enum Workload {
    Simulated,
    Real {
        /// The directory of the demo manifests, if they exist and a registry serves their images.
        demo: Option<PathBuf>,
        /// The local port that forwards to port 80 of the nodes.
        port: u16,
    },
}

impl Welcome {
    /// Formats the commands. Each `export` is preceded by an empty line.
    pub fn text(&self) -> String {
        let mut text = String::new();
        if let Some(dir) = &self.programs {
            text += &format!("\n  export PATH={}:$PATH\n", quoted(dir));
        }
        if let Some(file) = &self.kubeconfig {
            text += &format!("\n  export KUBECONFIG={}\n", quoted(file));
        }
        let create = "create deployment web --image=docker.io/library/nginx";
        let make = match &self.workload {
            Workload::Simulated => format!("{create} --replicas=3"),
            Workload::Real { demo: Some(dir), .. } => {
                let [demo, way] =
                    ["deploy.yaml", "ingress.yaml"].map(|file| quoted(&dir.join(file)));
                format!("apply -f {demo} -f {way}")
            }
            Workload::Real { demo: None, .. } => {
                format!("{create} --port=80\n  rkubectl expose deployment web --type=LoadBalancer")
            }
        };
        let curl = match self.workload {
            Workload::Simulated => String::new(),
            Workload::Real { port, .. } => {
                let port = if port == 80 { String::new() } else { format!(":{port}") };
                format!("\n  curl http://localhost{port}/        # or in a browser")
            }
        };
        text += &format!(
            "
  rkubectl get nodes
  rkubectl {make}
  rkubectl get pods -o wide -w
  rkubectl console        # the cluster in a browser{curl}
  {}        # and see what the cluster does
",
            self.kill
        );
        text
    }
}

/// Quotes a path as one shell word.
pub fn quoted(path: &Path) -> String {
    rkube_api::shell::quote(&path.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_include_all_non_default_paths() {
        let text = Welcome {
            programs: Some("/my programs".into()),
            kubeconfig: Some("/tmp/a/admin.kubeconfig".into()),
            workload: Workload::Real { demo: Some("/src/manifests".into()), port: 8080 },
            kill: "rkube node kill node-3 --data-dir /tmp/a".into(),
        }
        .text();
        for line in [
            "  export PATH='/my programs':$PATH\n",
            "  export KUBECONFIG=/tmp/a/admin.kubeconfig\n",
            "  rkubectl apply -f /src/manifests/deploy.yaml -f /src/manifests/ingress.yaml\n",
            "  rkubectl console ",
            "  curl http://localhost:8080/ ",
            "  rkube node kill node-3 --data-dir /tmp/a ",
        ] {
            assert!(text.contains(line), "{line:?} is not in {text}");
        }
    }

    #[test]
    fn quoted_paths_survive_shell_parsing() {
        for path in ["/a b", "/it's", "/$HOME", "/plain-1.0"] {
            let echo = format!("printf %s {}", quoted(Path::new(path)));
            let output = std::process::Command::new("sh").args(["-c", &echo]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), path);
        }
    }
}
