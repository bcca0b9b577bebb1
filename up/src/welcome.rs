//! What `rkube up` says to type next. Every line of it works as it is pasted into another terminal.

use std::path::{Path, PathBuf};

/// Where things are that a shell elsewhere does not find by itself.
pub struct Welcome {
    /// The folder of our programs, unless the path has it.
    pub programs: Option<PathBuf>,
    /// The kubeconfig, where rkubectl would take another one or none.
    pub kubeconfig: Option<PathBuf>,
    /// The folder of the demo's manifests, if there are these and a registry with its images.
    pub demo: Option<PathBuf>,
    /// Where port 80 of the nodes is found on this machine.
    pub port: u16,
    /// The command that kills a node.
    pub kill: String,
}

impl Welcome {
    /// The lines, each after an empty one if it is an export.
    pub fn text(&self) -> String {
        let mut text = String::new();
        if let Some(folder) = &self.programs {
            text += &format!("\n  export PATH={}:$PATH\n", quoted(folder));
        }
        if let Some(file) = &self.kubeconfig {
            text += &format!("\n  export KUBECONFIG={}\n", quoted(file));
        }
        let make = match &self.demo {
            Some(folder) => {
                let [demo, way] =
                    ["deploy.yaml", "ingress.yaml"].map(|file| quoted(&folder.join(file)));
                format!("apply -f {demo} -f {way}")
            }
            None => "create deployment web --image=docker.io/library/nginx --port=80\n  \
                     rkubectl expose deployment web --type=LoadBalancer"
                .into(),
        };
        let port = if self.port == 80 { String::new() } else { format!(":{}", self.port) };
        text += &format!(
            "
  rkubectl get nodes
  rkubectl {make}
  rkubectl get pods -o wide -w
  curl http://localhost{port}/        # or in a browser
  {}        # and see what the cluster does
",
            self.kill
        );
        text
    }
}

/// A path as a shell takes it for one word.
pub fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@%=,".contains(c);
    match text.chars().all(plain) {
        true => text,
        false => format!("'{}'", text.replace('\'', "'\\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_printed_names_all_that_a_shell_lacks() {
        let text = Welcome {
            programs: Some("/my programs".into()),
            kubeconfig: Some("/tmp/a/admin.kubeconfig".into()),
            demo: Some("/src/manifests".into()),
            port: 8080,
            kill: "rkube node kill node-3 --data-dir /tmp/a".into(),
        }
        .text();
        for line in [
            "  export PATH='/my programs':$PATH\n",
            "  export KUBECONFIG=/tmp/a/admin.kubeconfig\n",
            "  rkubectl apply -f /src/manifests/deploy.yaml -f /src/manifests/ingress.yaml\n",
            "  curl http://localhost:8080/ ",
            "  rkube node kill node-3 --data-dir /tmp/a ",
        ] {
            assert!(text.contains(line), "{line:?} is not in {text}");
        }
    }

    #[test]
    fn odd_paths_are_one_word() {
        for path in ["/a b", "/it's", "/$HOME", "/plain-1.0"] {
            let echo = format!("printf %s {}", quoted(Path::new(path)));
            let output = std::process::Command::new("sh").args(["-c", &echo]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), path);
        }
    }
}
