package PVE::Storage::Custom::Ashlar::Attachment;

# Decides when this host may have a volume, and attaches and detaches it.
#
# A running guest is fenced only by the target of its own live migration. Any other host gets a volume only if Proxmox
# has placed a guest with that disk there, and the previous host has either given the volume up or is dead.
#
# A `$disk` is a hash of `volid` (Proxmox's name), `volume` (Ashlar's name) and `is_encrypted`.

use strict;
use warnings;

use POSIX qw(SIGKILL);
use PVE::Cluster ();
use PVE::INotify ();
use PVE::SSHInfo ();
use PVE::Storage::Custom::Ashlar::Command qw(attachments_directory change try_change);
use PVE::Tools ();
use Time::HiRes qw(clock_gettime sleep CLOCK_MONOTONIC);

# The configurations of the guests that Proxmox has placed on this host.
our $LOCAL_GUESTS = '/etc/pve/local';

# A living attach daemon contacts the control plane at least every five seconds.
my $DEAD_AFTER_SECONDS = 15;
# A standby that has a guest takes over within this time after its source has left.
my $ARRIVES_WITHIN_SECONDS = 15;
# The kernel and udev may keep a file open for a moment after its last user has ended.
my $CLOSES_WITHIN_SECONDS = 5;
my $POLL_SECONDS = 0.25;
my ($NOT_FOUND, $CONFLICT) = (3, 4);
my $SSH_FAILED = 255;

sub _now { return clock_gettime(CLOCK_MONOTONIC) }

# The file with the content of an attached volume or snapshot. It bypasses the page cache, however it is opened.
sub file_of {
    my ($volume) = @_;

    my $directory = $volume =~ s{\A.*/}{}r =~ tr/@/~/r;
    return attachments_directory() . "/$directory/fuse/volume";
}

sub _losetup {
    my @arguments = @_;

    my @devices;
    PVE::Tools::run_command(
        ['losetup', @arguments],
        outfunc => sub { push @devices, $_[0] =~ m{\A(/dev/loop\d+)} },
    );
    return @devices;
}

sub _loop_devices {
    my ($volume) = @_;

    my $file = file_of($volume);
    return -e $file ? _losetup('--associated', $file) : ();
}

# Containers and the TPM emulator need a block device.
sub block_device {
    my ($volume, $is_read_only) = @_;

    my @options = ('--find', '--show', '--nooverlap', '--direct-io=on', $is_read_only ? '--read-only' : ());
    my ($device) = _losetup(@options, file_of($volume));
    return $device;
}

# The kernel removes a device that is still in use once its last user has closed it.
sub remove_block_devices {
    my ($volume) = @_;

    for my $device (_loop_devices($volume)) {
        # A device that was marked before may have gone since it was listed.
        PVE::Tools::run_command(['losetup', '--detach', $device], noerr => 1, errfunc => sub { });
    }
    return;
}

# A process that was killed cannot close the file before its blocked requests have ended, but it is no user any more.
sub _has_user {
    my ($volume) = @_;

    my $file = file_of($volume);
    for my $descriptor (grep { (readlink($_) // q{}) eq $file } glob '/proc/[0-9]*/fd/*') {
        my $status = eval { PVE::Tools::file_get_contents($descriptor =~ s{fd/\d+\z}{status}r) } // next;
        my ($pending_signals) = $status =~ /^ShdPnd:\s*\w*(\w{4})$/m;
        return 1 if !(hex($pending_signals) & (1 << (SIGKILL() - 1)));
    }
    return scalar(() = _loop_devices($volume));
}

# Ends this host's attachment, if it has one. Dies if a program still uses the volume, and if writes are blocked,
# unless the caller is about to discard the volume's content anyway.
sub detach {
    my ($volume, $discards_content) = @_;

    remove_block_devices($volume);
    my $deadline = _now() + $CLOSES_WITHIN_SECONDS;
    while (my $failure = (try_change('detach', $volume))[1]) {
        return if $failure->{exit_code} == $NOT_FOUND;
        if ($discards_content && $failure->{reason} eq 'VOLUME_STUCK' && !_has_user($volume)) {
            change('detach', $volume, '--force');
            return;
        }
        die $failure->{message} if $failure->{exit_code} != $CONFLICT || _now() > $deadline;
        sleep $POLL_SECONDS;
    }
    return;
}

# Proxmox never deactivates a snapshot that it has cloned. Those that are still being read stay attached.
sub detach_idle_snapshots {
    my ($volume) = @_;

    my $prefix = file_of("$volume\@") =~ s{/fuse/volume\z}{}r;
    for my $label (map { m{~([\w.-]+)/fuse/volume\z}a } glob "$prefix*/fuse/volume") {
        remove_block_devices("$volume\@$label");
        try_change('detach', "$volume\@$label");
    }
    return;
}

sub _attach_command {
    my ($disk, $volume, @options) = @_;

    return ('attach', $volume, @options, $disk->{is_encrypted} ? '--encrypted' : ());
}

# Whether an attach may have failed because of what this host has left under that name: an attachment that is fenced,
# the standby of a migration that has failed, or the reader of a snapshot that was deleted.
sub _may_be_leftover {
    my ($failure) = @_;

    return $failure->{exit_code} == $CONFLICT || $failure->{exit_code} == $NOT_FOUND;
}

# Snapshots, and with them templates, can be read on all hosts at once.
sub attach_snapshot {
    my ($disk, $snapshot) = @_;

    my @command = _attach_command($disk, $snapshot, '--read-only');
    my $failure = (try_change(@command))[1] // return;
    die $failure->{message} if !_may_be_leftover($failure);
    detach($snapshot);
    change(@command);
    return;
}

# A standby reads beside the source of a live migration, and takes the volume over with the guest's first write.
sub _stand_by {
    my ($disk) = @_;

    my @command = _attach_command($disk, $disk->{volume}, '--standby');
    my ($attached, $failure) = try_change(@command);
    die $failure->{message} if $failure && !_may_be_leftover($failure);
    return if $attached && $attached->{standby};

    # If the guest has left this host without a detach, its next write on the source would fence that old attachment.
    detach($disk->{volume});
    change(@command);
    return;
}

# Whether this host has a working attachment already. That needs no control plane.
sub _is_attached_here {
    my ($disk) = @_;

    return 0 if !-e file_of($disk->{volume});
    my @command = _attach_command($disk, $disk->{volume});
    my $failure = (try_change(@command))[1] // return 1;
    die $failure->{message} if !_may_be_leftover($failure);
    return 0 if eval { detach($disk->{volume}); 1 };

    # The attachment is in use. A guest that has written nothing since it arrived may still run on its standby.
    my $refusal = $@;
    die $refusal if !_has_local_guest_with($disk->{volid});
    change(@command, '--standby');
    return 1;
}

sub attach {
    my ($disk) = @_;

    # Proxmox sets this variable while it starts the target of a live migration.
    return _stand_by($disk) if $ENV{PVE_MIGRATED_FROM};
    return if _is_attached_here($disk);
    detach_everywhere($disk);
    change(_attach_command($disk, $disk->{volume}));
    return;
}

# Proxmox leaves the disks of stopped guests active, but a rollback, a rename and a deletion need a detached volume.
sub detach_everywhere {
    my ($disk, $discards_content) = @_;

    detach($disk->{volume}, $discards_content);
    _end_on_other_host($disk);
    return;
}

# At the end of a migration, the volume of a running guest is free for a moment, until its standby has taken over.
sub _attachment_of {
    my ($disk) = @_;

    my $deadline = _now() + $ARRIVES_WITHIN_SECONDS;
    my $volume = change('volume', 'show', $disk->{volume});
    while (!$volume->{attachment} && $volume->{standby_attachments} && _now() < $deadline) {
        sleep $POLL_SECONDS;
        $volume = change('volume', 'show', $disk->{volume});
    }
    return $volume->{attachment};
}

# The number in a disk's name proves nothing, because any guest may use the disk of any other.
sub _has_local_guest_with {
    my ($volid) = @_;

    for my $path (glob "$LOCAL_GUESTS/{qemu-server,lxc}/*.conf") {
        my $configuration = eval { PVE::Tools::file_get_contents($path) } // next;
        return 1 if $configuration =~ /^[a-z]\w*:\h*(?:\S*[,=])?\Q$volid\E(?:,|$)/m;
    }
    return 0;
}

sub _end_on_other_host {
    my ($disk) = @_;

    my $attachment = _attachment_of($disk) // return;
    my ($host) = $attachment->{client_name} =~ /\A([^.\s]*)/;
    my $in_use = "volume $disk->{volume} is attached to host $host";
    my $advice = "run `ashlar detach $disk->{volume}` there, or add --force here if that host is lost";

    # Without a quorum, this host's view of where the guests belong may be out of date.
    PVE::Cluster::check_cfs_quorum();
    die "$in_use, and no guest on this host has that disk; $advice\n" if !_has_local_guest_with($disk->{volid});
    die "$in_use, which is not in this Proxmox cluster; $advice\n"
        if !grep { $_ eq $host } @{ PVE::Cluster::get_nodelist() };

    if ($host ne PVE::INotify::nodename()) {
        my ($exit_code, $diagnostics) = _deactivate_on($host, $disk->{volid});
        die "$in_use, which has not given it up: $diagnostics\n" if $exit_code != 0 && $exit_code != $SSH_FAILED;
    }
    my $state = _await_end_or_silence($disk, $attachment->{generation});
    die "$in_use, which is alive but has not given it up; $advice\n" if $state eq 'alive';
    if ($state eq 'dead') {
        warn "host $host has been silent for $DEAD_AFTER_SECONDS seconds; fencing its attachment of $disk->{volume}\n";
        change('detach', $disk->{volume}, '--force');
    }
    return;
}

# Asks another host to give up a disk, which it refuses while a guest uses the disk. Returns the exit code and the errors.
sub _deactivate_on {
    my ($host, $volid) = @_;

    my @options = map { ('-o', $_) } qw(ConnectTimeout=3 ServerAliveInterval=3);
    my $ssh = PVE::SSHInfo::ssh_info_to_command(PVE::SSHInfo::get_ssh_info($host), @options);
    # Perl's exit code after `die` could be the one by which ssh reports a host that it cannot reach.
    my $program = 'eval { PVE::Storage::deactivate_volumes(PVE::Storage::config(), [shift]); 1 } or exit 1';
    my @remote = map { PVE::Tools::shellquote($_) } ('perl', '-MPVE::Storage', '-e', $program, $volid);
    my @diagnostics;
    my $exit_code = PVE::Tools::run_command(
        [@{$ssh}, '--', @remote],
        outfunc => sub { },
        errfunc => sub { push @diagnostics, $_[0] },
        noerr => 1,
    );
    return ($exit_code, "@diagnostics");
}

# Returns `ended`, `dead` or `alive`.
sub _await_end_or_silence {
    my ($disk, $generation) = @_;

    my $began = _now();
    my $unheard_since = $began;
    while (my $attachment = _attachment_of($disk)) {
        return 'alive' if $attachment->{generation} != $generation;

        # A new leader of the control plane has heard from nobody yet, so then the silence is measured here.
        my $heard_millis_ago = $attachment->{heard_millis_ago};
        $unheard_since = _now() - $heard_millis_ago / 1000 if defined $heard_millis_ago;
        return 'dead' if _now() - $unheard_since >= $DEAD_AFTER_SECONDS;
        return 'alive' if $unheard_since > $began + 1;
        sleep 1;
    }
    return 'ended';
}

1;
