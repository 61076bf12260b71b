package PVE::Storage::Plugin;

# Stands in for the base class of Proxmox's storage plugins, with only what the plugin inherits or calls.

use strict;
use warnings;

our @SHARED_STORAGE;

sub find_free_diskname {
    my ($class, $storeid, $scfg, $vmid) = @_;

    my %is_taken = map { $_->{volid} =~ /-disk-(\d+)\z/ ? ($1 => 1) : () } @{ $class->list_images($storeid, $scfg, $vmid) };
    my $number = 0;
    $number++ while $is_taken{$number};
    return "vm-$vmid-disk-$number";
}

# A stream begins with the size of its disk, in eight bytes.
sub write_common_header {
    my ($stream, $bytes) = @_;

    return syswrite $stream, pack 'Q<', $bytes;
}

sub read_common_header {
    my ($stream) = @_;

    sysread $stream, my $header, 8;
    return unpack 'Q<', $header;
}

1;
