//! Declares the events about disks, files and backups.

events! {
    disks:

    /// The router could not use a saved file and renamed it.
    FileSetAside = 2 { path: String, kept_as: String, message: String } => {
        reporter: Router,
        nature: Once,
        severity: Warning,
        subject: Subject::File(path.clone()),
        facts: [path, kept_as],
        message: ("cannot use {path}, and renamed it to {kept_as}: {message}"),
        hint: "the router gets its list from another file or from a controller; check the router's disk",
    }

    /// A saved file was emptied, deleted or damaged under the running router, which wrote it again within 10 s.
    FileRepaired = 76 { path: String, message: String } => {
        reporter: Router,
        nature: Once,
        severity: Warning,
        subject: Subject::File(path.clone()),
        facts: [path],
        message: ("repaired {path}: {message}"),
        hint: "nothing is lost; find out what changes the router's data directory, and check the disk",
    }

    /// The router cannot write its data directory, so the current or the next list is only in memory. Ends when the
    /// list is saved.
    NotSaved = 23 { message: String } => {
        reporter: Router,
        nature: Lasting,
        severity: Error,
        subject: Subject::Itself,
        facts: [],
        message: ("the router cannot save its list, and holds it in memory only: {message}"),
        hint: "free disk space, or give the router's user write access to its data directory; until then, a restart \
               would bring back an older list",
    }

    /// A sync of the log takes longer than the election timeouts allow. Ends when syncs are faster.
    DiskSlow = 36 {
        /// Typical duration of a sync.
        sync_ms: u64,
        allowed_ms: u64,
    } => {
        reporter: Controller,
        nature: Measured,
        severity: Warning,
        subject: Subject::Itself,
        facts: [sync_ms, allowed_ms],
        message: ("the disk takes {sync_ms} ms for a sync, and elections may fail above {allowed_ms} ms"),
        hint: "move data_dir to a faster disk, or set raft.profile = \"far\" on every controller",
    }

    /// A sync of the log does not return. Ends when it returns.
    DiskHangs = 37 => {
        reporter: Controller,
        nature: Measured,
        severity: Error,
        subject: Subject::Itself,
        facts: [],
        message: ("the disk does not finish a sync of the log"),
        hint: "check the disk of data_dir; another controller takes over, and the process ends if the disk stays \
               stuck",
    }

    /// The disk of a member has too little space. While no majority of the voters has room, no new routers are
    /// registered. Ends when there is space.
    DiskFull = 38 { controller: ControllerId, free_mib: u64, needed_mib: u64 } => {
        reporter: Controller,
        nature: Measured,
        severity: Error,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, free_mib, needed_mib],
        message: (
            "the disk of controller {controller} is nearly full: it has {free_mib} MiB left, and needs {needed_mib} \
             MiB"
        ),
        hint: "free space on that disk; if most voters' disks are full, new routers cannot register, but routers \
               keep working",
    }

    /// The disk of the controller has less than 512 MiB or 1,000 inodes left. Ends when there is room.
    DiskLow = 52 {
        controller: ControllerId,
        free_mib: u64,
        /// `None` while there are enough.
        free_inodes: Option<u64>,
    } => {
        reporter: Controller,
        nature: Measured,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, free_mib],
        optional_fact: free_inodes,
        message: ("the disk of controller {controller} is filling up: {} are left", room(*free_mib, *free_inodes)),
        hint: if free_inodes.is_some() {
            "delete files on the disk of its data directory, because each file needs an inode (`df -i`); without \
             inodes, it can neither write a snapshot nor start again"
        } else {
            "free space on the disk of its data directory; below 128 MiB, it has no room to register new routers"
        },
    }

    /// A file of the log was deleted or replaced under the running controller, which no longer votes. Save a snapshot
    /// before you stop it. Lasts until the process ends.
    StorageLost = 89 { controller: ControllerId, path: String } => {
        reporter: Controller,
        nature: Lasting,
        severity: Error,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, path],
        message: (
            "controller {controller} has lost its data, because {path} was deleted or replaced while it ran; it no \
             longer votes, but still serves routers from memory"
        ),
        hint: "do not restart it yet, because its memory may be the last copy: first run `pilothouse snapshot save \
               --stale FILE`, then follow `pilothouse help recovery`",
    }

    /// It replaces `storage_lost` once the same files are back in their place. Lasts until the controller restarts.
    StorageReturned = 101 { controller: ControllerId } => {
        reporter: Controller,
        nature: Lasting,
        severity: Error,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller],
        message: (
            "controller {controller} does not vote, because its data was moved away while it ran; the data is back \
             now"
        ),
        hint: "restart that controller",
    }

    /// A snapshot could not be saved, or the command that copies it to another host fails or hangs. Ends when one succeeds.
    BackupFailed = 32 { message: String } => {
        reporter: Controller,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [],
        message: ("no backup was made: {message}"),
        hint: "check the directory in `backup.dir`, and try the command in `backup.after_save`; older backups are \
               kept, and the controller retries",
    }

    /// No backup was completed for two of its intervals. Ends with the next one.
    BackupOld = 53 { age_s: u64, every_s: u64 } => {
        reporter: Controller,
        nature: Measured,
        severity: Error,
        subject: Subject::Itself,
        facts: [age_s, every_s],
        message: ("no backup was completed for {age_s} s; one is due every {every_s} s"),
        hint: "see the event backup_failed; meanwhile save one by hand: `pilothouse snapshot save`",
    }

    /// The daemon's directory has data or certificates, but its configuration names other directories, as after a copy.
    /// Ends with a start at which they agree.
    HomeDiffers = 87 { message: String, remedy: String } => {
        reporter: Both,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [],
        message: ("{message}"),
        hint: remedy,
    }
}
