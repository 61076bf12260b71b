//! The guest's files: a copy of programs and libraries of this host, in the archive that Linux unpacks into memory
//! when it starts (`cpio`, its format `newc`).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

const FOLDER: u32 = 0o040_755;
const PROGRAM: u32 = 0o100_755;
/// Name of the entry that ends an archive.
const END: &str = "TRAILER!!!";

/// An archive that is being written.
pub(crate) struct Image {
    archive: BufWriter<File>,
    /// Paths already in the archive.
    known: BTreeSet<PathBuf>,
    /// Location of libraries that this host lacks, laid out like a root folder.
    libraries: PathBuf,
}

impl Image {
    /// Creates an empty archive in the file `at`.
    pub(crate) fn new(at: &Path, libraries: &Path) -> Self {
        let archive = BufWriter::new(File::create(at).unwrap());
        Self { archive, known: BTreeSet::new(), libraries: libraries.to_owned() }
    }

    /// An empty folder, with its parents.
    pub(crate) fn folder(&mut self, at: &str) {
        self.make_folder(Path::new(at));
    }

    /// An executable file.
    pub(crate) fn file(&mut self, at: &str, content: &[u8]) {
        self.put(Path::new(at), content);
    }

    /// A program or library of this host, with all libraries that it links to.
    pub(crate) fn program(&mut self, at: &str, from: &Path) {
        self.put(Path::new(at), &fs::read(from).unwrap());
        let own = ["lib", "usr/lib"].map(|lib| self.libraries.join(lib).join("x86_64-linux-gnu"));
        let own = std::env::join_paths(own).unwrap();
        let listed = Command::new("ldd").arg(from).env("LD_LIBRARY_PATH", own).output().unwrap();
        let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
        assert!(!listed.contains("not found"), "{}: {listed}", from.display());
        // `libc.so.6 => /lib/libc.so.6 (0x7f..)`, or `/lib64/ld-linux-x86-64.so.2 (0x7f..)`.
        for library in listed.split_whitespace().filter(|word| word.starts_with('/')) {
            let found = Path::new(library);
            let at = found.strip_prefix(&self.libraries).unwrap_or(found);
            self.put(at, &fs::read(found).unwrap());
        }
    }

    /// Writes the trailer.
    pub(crate) fn finish(mut self) {
        self.entry(Path::new(END), 0, &[]);
        self.archive.flush().unwrap();
    }

    fn put(&mut self, at: &Path, content: &[u8]) {
        let at = at.strip_prefix("/").unwrap_or(at);
        if self.known.insert(at.to_owned()) {
            self.make_folder(at.parent().unwrap());
            self.entry(at, PROGRAM, content);
        }
    }

    fn make_folder(&mut self, at: &Path) {
        let at = at.strip_prefix("/").unwrap_or(at);
        if at != Path::new("") && self.known.insert(at.to_owned()) {
            self.make_folder(at.parent().unwrap());
            self.entry(at, FOLDER, &[]);
        }
    }

    /// Header, name and content, each padded to a multiple of four bytes.
    fn entry(&mut self, name: &Path, mode: u32, content: &[u8]) {
        let name = name.to_str().unwrap();
        let size = u32::try_from(content.len()).unwrap();
        let name_size = u32::try_from(name.len() + 1).unwrap();
        let inode = u32::try_from(self.known.len()).unwrap();
        // Inode, mode, user, group, links, time, size, device, represented device, name size, checksum.
        let fields = [inode, mode, 0, 0, 1, 0, size, 0, 0, 0, 0, name_size, 0];
        let fields: String = fields.iter().map(|field| format!("{field:08x}")).collect();
        let header = format!("070701{fields}{name}\0");
        for part in [header.as_bytes(), content] {
            self.archive.write_all(part).unwrap();
            let fill = part.len().next_multiple_of(4) - part.len();
            self.archive.write_all(&[0; 4][..fill]).unwrap();
        }
    }
}
