package PVE::Storage::Custom::AshlarPlugin;

# The storage type `ashlar` of Proxmox VE (docs/use/proxmox.md). It keeps no state: each method runs `ashlar`.
#
#   Proxmox                      Ashlar
#   storage                      project
#   vm-100-disk-0                volume PROJECT.vm-100-disk-0
#   its snapshot `friday`        its local snapshot `pve-friday`
#   template base-100-disk-0     the local snapshot `template` of volume PROJECT.base-100-disk-0

use strict;
use warnings;

use Fcntl qw(O_RDONLY O_WRONLY SEEK_CUR);
use List::Util qw(first max min sum0);
use PVE::Storage::Custom::Ashlar::Attachment ();
use PVE::Storage::Custom::Ashlar::Command qw(ask change);

use parent qw(PVE::Storage::Plugin);

# The newest version of Proxmox's interface that this plugin was tested with.
my $API_VERSION = 17;
my $BLOCK_BYTES = 4096;
my $COPY_BYTES = 1 << 20;
my $TEMPLATE_LABEL = 'template';
my $DISK_NAME = qr/(vm|base)-([1-9]\d*)-[A-Za-z0-9._-]+/a;

# Proxmox then migrates guests without copying their disks, and locks the storage in the whole cluster.
push @PVE::Storage::Plugin::SHARED_STORAGE, 'ashlar';

# Each command of Proxmox would warn about a version below its own.
sub api { return min(PVE::Storage::APIVER(), $API_VERSION) }

sub type { return 'ashlar' }

sub plugindata {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1, rootdir => 1 }],
        format => [{ raw => 1 }, 'raw'],
        meta => { 'display-name' => 'Ashlar' },
        'sensitive-properties' => {},
    };
}

# All plugins share one namespace of properties.
sub properties {
    return {
        'ashlar-project' => {
            title => 'Project',
            description => 'The Ashlar project that owns the disks. By default it is the name of the storage.',
            type => 'string',
            pattern => '[A-Za-z0-9][A-Za-z0-9_-]*',
        },
        'ashlar-zone' => {
            title => 'Zone',
            description => 'The Ashlar zone of the disks. It is needed only if the region has several zones.',
            type => 'string',
            pattern => '[a-z0-9][a-z0-9-]*',
        },
        'ashlar-copies' => {
            title => 'Replicas',
            description => 'The number of replicas of new disks. By default the zone decides.',
            type => 'integer',
            minimum => 1,
            maximum => 5,
        },
        'ashlar-class' => {
            title => 'Drive class',
            description => 'The class of the drives for new disks. By default they use any drive.',
            type => 'string',
            pattern => '[A-Za-z0-9][A-Za-z0-9._-]*',
        },
        'ashlar-encrypted' => {
            title => 'Encrypted',
            description => 'Encrypt all disks. Each host needs the master key.',
            type => 'boolean',
        },
    };
}

sub options {
    return {
        (map { $_ => { optional => 1, fixed => 1 } } qw(ashlar-project ashlar-zone ashlar-encrypted)),
        (map { $_ => { optional => 1 } } qw(ashlar-copies ashlar-class nodes disable content shared bwlimit)),
    };
}

# Names

sub _project {
    my ($storeid, $scfg) = @_;

    return $scfg->{'ashlar-project'} // $storeid;
}

# Returns the options of `ashlar` for those of these properties that the storage has.
sub _options {
    my ($scfg, @names) = @_;

    return map { ("--$_", $scfg->{"ashlar-$_"}) } grep { defined $scfg->{"ashlar-$_"} } @names;
}

sub _disk {
    my ($storeid, $scfg, $volname) = @_;

    my (undef, $checked, undef, undef, undef, $is_template) = __PACKAGE__->parse_volname($volname);
    my $name = _project($storeid, $scfg) . ".$checked";
    return {
        volid => "$storeid:$checked",
        name => $name,
        volume => join('/', $scfg->{'ashlar-zone'} // (), $name),
        is_template => $is_template,
        is_encrypted => $scfg->{'ashlar-encrypted'},
    };
}

# The prefix keeps the snapshots of Proxmox apart from backups and from names with a meaning, such as `latest`.
sub _label {
    my ($snapname) = @_;

    return "pve-$snapname";
}

# The snapshot that Proxmox reads in place of the volume, if any.
sub _snapshot_to_read {
    my ($disk, $snapname) = @_;

    return "$disk->{volume}@" . _label($snapname) if $snapname;
    return $disk->{is_template} ? "$disk->{volume}\@$TEMPLATE_LABEL" : undef;
}

sub _attached_name {
    my ($disk, $snapname) = @_;

    return _snapshot_to_read($disk, $snapname) // $disk->{volume};
}

sub parse_volname {
    my ($class, $volname) = @_;

    my ($name, $kind, $vmid) = $volname =~ /\A($DISK_NAME)\z/
        or die "'$volname' is not the name of a disk, such as vm-100-disk-0\n";
    return ('images', $name, $vmid, undef, undef, $kind eq 'base', 'raw');
}

sub path {
    my ($class, $scfg, $volname, $storeid, $snapname) = @_;

    my ($vtype, undef, $vmid) = $class->parse_volname($volname);
    my $attached = _attached_name(_disk($storeid, $scfg, $volname), $snapname);
    my $file = PVE::Storage::Custom::Ashlar::Attachment::file_of($attached);
    return wantarray ? ($file, $vmid, $vtype) : $file;
}

# The storage

sub on_add_hook {
    my ($class, $storeid, $scfg) = @_;

    my $project = _project($storeid, $scfg);
    die "the name of a project has no dot; choose one with --ashlar-project\n" if $project =~ /[.]/;
    my $storages = PVE::Storage::config()->{ids};
    for my $other (grep { $_ ne $storeid && $storages->{$_}{type} eq $class->type() } sort keys %{$storages}) {
        # Proxmox would take each disk for two, and destroy the disk of a guest with its unused twin.
        die "storage '$other' has the project $project already; choose another with --ashlar-project\n"
            if _project($other, $storages->{$other}) eq $project;
    }
    _try_creation($storeid, $scfg);
    return;
}

# Other changes, such as disabling the storage, must work while the control plane is away.
sub on_update_hook_full {
    my ($class, $storeid, $scfg, $update) = @_;

    _try_creation($storeid, { %{$scfg}, %{$update} }) if grep { /\Aashlar-/ } keys %{$update};
    return;
}

sub _try_creation {
    my ($storeid, $scfg) = @_;

    change(_creation($scfg, _project($storeid, $scfg) . '.trial', $BLOCK_BYTES), '--dry-run');
    return;
}

# There is nothing to set up, so running guests can be stopped and shown while the control plane is away.
sub activate_storage { return 1 }

sub deactivate_storage { return 1 }

# Sizes count one replica of each disk, as those of the disks do.
sub status {
    my ($class, $storeid, $scfg, $cache) = @_;

    # The cache lasts for one round over all storages, in which a silent zone is waited for only once.
    my @zone = _options($scfg, 'zone');
    my $answer = $cache->{ashlar}{"@zone"} //= eval { ask('capacity', 'show', @zone) } // { error => $@ };
    my @ledgers = @{ $answer->{zones} // [] } or die $answer->{error} // "the Ashlar zone does not answer\n";
    if (my $drive_class = $scfg->{'ashlar-class'}) {
        my @of_class = grep { $_->{class} eq $drive_class } map { @{ $_->{classes} // [] } } @ledgers;
        @ledgers = @of_class if @of_class;
    }
    my $default_copies = ask('config', 'get', 'placement.default_copies', @zone)->{settings}[0]{value};
    my $copies = $scfg->{'ashlar-copies'} // $default_copies;
    my $used = int(sum0(map { $_->{allocated_bytes} } @ledgers) / $copies);
    # The replicas of a disk need different hosts, so less may fit than is free.
    my $free = int(sum0(map { min($_->{free_bytes}, $_->{fits_bytes} * $default_copies) } @ledgers) / $copies);

    my $project = _project($storeid, $scfg);
    my $quota = first { $_->{project} eq $project } @{ ask('quota', 'list', @zone)->{quotas} };
    if ($quota && defined $quota->{bytes_max}) {
        ($used, $free) = ($quota->{bytes}, min($free, max(0, $quota->{bytes_max} - $quota->{bytes})));
    }
    return ($used + $free, $free, $used, 1);
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist) = @_;

    my $project = _project($storeid, $scfg);
    my $list = ask('volume', 'list', '--filter', "name=$project.*", _options($scfg, 'zone'));
    # Proxmox would take a part of the list for all of it.
    die "not all Ashlar zones answer, so the disks of '$storeid' cannot be listed\n" if @{ $list->{unreachable_zones} };

    my %is_wanted = map { $_ => 1 } @{ $vollist // [] };
    my @images;
    for my $volume (@{ $list->{volumes} }) {
        my ($volname, undef, $owner) = $volume->{name} =~ /\A\Q$project\E[.]($DISK_NAME)\z/ or next;
        my $volid = "$storeid:$volname";
        next if $vollist ? !$is_wanted{$volid} : $vmid && $vmid != $owner;
        my $ctime = int($volume->{created_unix_millis} / 1000);
        push @images, { volid => $volid, vmid => $owner, format => 'raw', size => $volume->{size_bytes}, ctime => $ctime };
    }
    return \@images;
}

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snapname) = @_;

    my %features = (
        disk => [qw(snapshot copy sparseinit template rename)],
        snapshot => [qw(snapshot copy)],
        template => [qw(copy sparseinit clone)],
    );
    my $kind = $snapname ? 'snapshot' : _disk($storeid, $scfg, $volname)->{is_template} ? 'template' : 'disk';
    return scalar grep { $_ eq $feature } @{ $features{$kind} };
}

# Disks

sub _whole_blocks {
    my ($bytes) = @_;

    return int(($bytes + $BLOCK_BYTES - 1) / $BLOCK_BYTES) * $BLOCK_BYTES;
}

sub _creation {
    my ($scfg, $name, $bytes) = @_;

    my @options = (_options($scfg, qw(zone copies class)), $scfg->{'ashlar-encrypted'} ? '--encrypted' : ());
    return ('volume', 'create', $name, '--size', _whole_blocks($bytes), @options);
}

sub _check_name_of_guest {
    my ($volname, $vmid) = @_;

    die "the name of a disk of guest $vmid begins with vm-$vmid-, and '$volname' does not\n"
        if $volname !~ /\Avm-\Q$vmid\E-/;
    return;
}

sub alloc_image {
    my ($class, $storeid, $scfg, $vmid, $format, $volname, $kibibytes) = @_;

    die "Ashlar stores disks in the format raw, and not in $format\n" if $format ne 'raw';
    $volname ||= $class->find_free_diskname($storeid, $scfg, $vmid, $format);
    _check_name_of_guest($volname, $vmid);
    change(_creation($scfg, _disk($storeid, $scfg, $volname)->{name}, $kibibytes * 1024), '--wait');
    return $volname;
}

# Detaches a volume that is about to lose its name, and this host's readers of its snapshots.
sub _release {
    my ($disk, $discards_content) = @_;

    PVE::Storage::Custom::Ashlar::Attachment::detach_everywhere($disk, $discards_content);
    PVE::Storage::Custom::Ashlar::Attachment::detach_idle_snapshots($disk->{volume});
    return;
}

sub free_image {
    my ($class, $storeid, $scfg, $volname) = @_;

    my $disk = _disk($storeid, $scfg, $volname);
    # In a full zone, the last writes of the guest wait for the very space that this frees.
    _release($disk, 1);
    # Nobody wants back a saved memory, a cloud-init image or the scratch disk of a backup.
    my $is_scratch = $volname =~ /\Avm-\d+-(?:state-.*|cloudinit|fleece-\d+)\z/;
    change('volume', 'delete', $disk->{volume}, $is_scratch ? '--purge' : ());
    return;
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname) = @_;

    # Proxmox takes a failure for a missing disk, so this waits for an election.
    my $volume = change('volume', 'show', _disk($storeid, $scfg, $volname)->{volume});
    my ($size, $ctime) = ($volume->{size_bytes}, int($volume->{created_unix_millis} / 1000));
    return wantarray ? ($size, 'raw', min($size, $volume->{written_bytes} // $size), undef, $ctime) : $size;
}

sub volume_resize {
    my ($class, $scfg, $storeid, $volname, $bytes, $is_running, $snapname) = @_;

    my $disk = _disk($storeid, $scfg, $volname);
    die "a snapshot or a template cannot be resized\n" if defined _snapshot_to_read($disk, $snapname);
    # QEMU would then try to shorten the file.
    die "the size of a disk must be a multiple of 4 KiB\n" if $is_running && $bytes % $BLOCK_BYTES;
    # A volume keeps its size in a rollback, so it may be large enough already.
    if ($bytes > $class->volume_size_info($scfg, $storeid, $volname)) {
        change('volume', 'grow', $disk->{volume}, _whole_blocks($bytes), '--wait');
    }
    return 1;
}

sub rename_volume {
    my ($class, $scfg, $storeid, $volname, $target_vmid, $target_volname) = @_;

    $target_volname ||= $class->find_free_diskname($storeid, $scfg, $target_vmid, 'raw');
    _check_name_of_guest($target_volname, $target_vmid);
    my ($disk, $target) = map { _disk($storeid, $scfg, $_) } $volname, $target_volname;
    _release($disk);
    change('volume', 'rename', $disk->{volume}, $target->{name});
    return $target->{volid};
}

# Templates

sub create_base {
    my ($class, $storeid, $scfg, $volname) = @_;

    my $disk = _disk($storeid, $scfg, $volname);
    die "'$volname' is a template already\n" if $disk->{is_template};
    my $template_volname = $volname =~ s/\Avm-/base-/r;
    _release($disk);
    # The rename comes last, so every template has its snapshot. An earlier attempt may have left an outdated one.
    _delete_snapshot($disk, $TEMPLATE_LABEL);
    change('snapshot', 'create', $disk->{volume}, '--local', '--name', $TEMPLATE_LABEL);
    change('volume', 'rename', $disk->{volume}, _disk($storeid, $scfg, $template_volname)->{name});
    return $template_volname;
}

# The name of a clone does not include its template, because Ashlar keeps the data of a deleted template for its clones.
sub clone_image {
    my ($class, $scfg, $storeid, $volname, $vmid, $snapname) = @_;

    my $source = _snapshot_to_read(_disk($storeid, $scfg, $volname), $snapname)
        // die "only a template has linked clones, and '$volname' is none\n";
    my $clone = $class->find_free_diskname($storeid, $scfg, $vmid, 'raw');
    change('volume', 'clone', '--linked', $source, _disk($storeid, $scfg, $clone)->{name});
    return $clone;
}

# Snapshots. They are named by their ids, with which no command needs the repository of backups.

sub _snapshot_id {
    my ($disk, $label) = @_;

    my $snapshots = change('snapshot', 'list', '--local', $disk->{volume})->{snapshots};
    my $found = first { $_->{name} eq $label && !$_->{purge_unix_millis} } @{$snapshots};
    return $found && $found->{id};
}

sub _delete_snapshot {
    my ($disk, $label) = @_;

    my $id = _snapshot_id($disk, $label) // return;
    PVE::Storage::Custom::Ashlar::Attachment::detach("$disk->{volume}\@$label");
    change('snapshot', 'delete', $id);
    return;
}

sub volume_snapshot {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;

    my $disk = _disk($storeid, $scfg, $volname);
    change('snapshot', 'create', $disk->{volume}, '--local', '--name', _label($snapname));
    return;
}

# Proxmox mounts the snapshot of a container without replaying its journal.
sub volume_snapshot_needs_fsfreeze { return 1 }

sub volume_snapshot_delete {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;

    _delete_snapshot(_disk($storeid, $scfg, $volname), _label($snapname));
    return;
}

sub _rollback_target {
    my ($disk, $snapname) = @_;

    return _snapshot_id($disk, _label($snapname)) // die "'$disk->{volid}' has no snapshot '$snapname'\n";
}

# Proxmox asks this for all disks of a guest before it rolls back the first.
sub volume_rollback_is_possible {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;

    _rollback_target(_disk($storeid, $scfg, $volname), $snapname);
    return 1;
}

sub volume_snapshot_rollback {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;

    my $disk = _disk($storeid, $scfg, $volname);
    my $target = _rollback_target($disk, $snapname);
    PVE::Storage::Custom::Ashlar::Attachment::detach_everywhere($disk);
    my $undo = change('volume', 'revert', $target)->{undo} // return;
    # Proxmox cannot show the undo, which would keep its space unnoticed.
    eval { change('snapshot', 'delete', $undo->{id}); 1 } or warn "the rollback is done, but $@";
    return;
}

# Activation

sub activate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;

    my $disk = _disk($storeid, $scfg, $volname);
    if (my $snapshot = _snapshot_to_read($disk, $snapname)) {
        PVE::Storage::Custom::Ashlar::Attachment::attach_snapshot($disk, $snapshot);
    } else {
        PVE::Storage::Custom::Ashlar::Attachment::attach($disk);
    }
    return 1;
}

sub deactivate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;

    my $disk = _disk($storeid, $scfg, $volname);
    PVE::Storage::Custom::Ashlar::Attachment::detach(_attached_name($disk, $snapname));
    PVE::Storage::Custom::Ashlar::Attachment::detach_idle_snapshots($disk->{volume}) if !$snapname;
    return 1;
}

sub map_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;

    my $disk = _disk($storeid, $scfg, $volname);
    $class->activate_volume($storeid, $scfg, $volname, $snapname);
    my $is_read_only = defined _snapshot_to_read($disk, $snapname);
    return PVE::Storage::Custom::Ashlar::Attachment::block_device(_attached_name($disk, $snapname), $is_read_only);
}

sub unmap_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;

    my $attached = _attached_name(_disk($storeid, $scfg, $volname), $snapname);
    PVE::Storage::Custom::Ashlar::Attachment::remove_block_devices($attached);
    return 1;
}

# Streams, by which Proxmox moves disks between hosts and clusters

sub volume_import_formats {
    my ($class, $scfg, $storeid, $volname, $snapname, $base_snapshot, $with_snapshots) = @_;

    return $base_snapshot || $with_snapshots ? () : ('raw+size');
}

sub volume_export_formats {
    my ($class, @arguments) = @_;

    return $class->volume_import_formats(@arguments);
}

sub _check_stream {
    my ($format, $base_snapshot, $with_snapshots) = @_;

    die "Ashlar transfers a disk in the format raw+size, and without its snapshots\n"
        if $format ne 'raw+size' || $base_snapshot || $with_snapshots;
    return;
}

# With `$skips_zeros`, the target is a new volume, which reads as zeros and takes no space for them.
sub _copy {
    my ($source, $target, $bytes, $skips_zeros) = @_;

    while ($bytes > 0) {
        my ($piece, $length) = (q{}, min($bytes, $COPY_BYTES));
        while (length $piece < $length) {
            my $count = sysread $source, $piece, $length - length $piece, length $piece;
            die "could not read the disk: $!\n" if !defined $count;
            die "the disk's data has ended early\n" if $count == 0;
        }
        $bytes -= $length;
        if ($skips_zeros && $piece !~ /[^\0]/) {
            sysseek $target, $length, SEEK_CUR or die "could not seek in the disk: $!\n";
            next;
        }
        while (length $piece) {
            my $count = syswrite($target, $piece) or die "could not write the disk: $!\n";
            substr $piece, 0, $count, q{};
        }
    }
    return;
}

sub volume_export {
    my ($class, $scfg, $storeid, $stream, $volname, $format, $snapname, $base_snapshot, $with_snapshots) = @_;

    _check_stream($format, $base_snapshot, $with_snapshots);
    my $path = $class->path($scfg, $volname, $storeid, $snapname);
    my $was_active = -e $path;
    $class->activate_volume($storeid, $scfg, $volname, $snapname);
    # Otherwise a receiver that goes away would end this process, with the disk still attached.
    local $SIG{PIPE} = 'IGNORE';
    my $is_sent = eval {
        sysopen my $file, $path, O_RDONLY or die "could not open $path: $!\n";
        PVE::Storage::Plugin::write_common_header($stream, -s $file);
        _copy($file, $stream, -s $file, 0);
        close $file;
    };
    my $error = $@;
    $class->deactivate_volume($storeid, $scfg, $volname, $snapname) if !$was_active;
    die $error if !$is_sent;
    return;
}

sub volume_import {
    my ($class, $scfg, $storeid, $stream, $volname, $format, undef, $base_snapshot, $with_snapshots, $may_rename) = @_;

    _check_stream($format, $base_snapshot, $with_snapshots);
    my (undef, $name, $vmid, undef, undef, $is_template) = $class->parse_volname($volname);
    # A template is filled as an ordinary disk first.
    my $wanted = $name =~ s/\Abase-/vm-/r;
    my $is_taken = @{ $class->list_images($storeid, $scfg, undef, ["$storeid:$name", "$storeid:$wanted"]) };
    die "the disk '$storeid:$name' exists already\n" if $is_taken && !$may_rename;

    my ($bytes) = PVE::Storage::Plugin::read_common_header($stream) =~ /\A(\d+)\z/;
    my $new = $class->alloc_image($storeid, $scfg, $vmid, 'raw', $is_taken ? undef : $wanted, $bytes / 1024);
    my $is_filled = eval {
        $class->activate_volume($storeid, $scfg, $new);
        my $path = $class->path($scfg, $new, $storeid);
        sysopen my $file, $path, O_WRONLY or die "could not open $path: $!\n";
        _copy($stream, $file, $bytes, 1);
        close $file or die "could not write $path: $!\n";
        $class->deactivate_volume($storeid, $scfg, $new);
    };
    if (!$is_filled) {
        my $error = $@;
        eval { $class->free_image($storeid, $scfg, $new); 1 } or warn $@;
        die $error;
    }
    return "$storeid:" . ($is_template ? $class->create_base($storeid, $scfg, $new) : $new);
}

1;
