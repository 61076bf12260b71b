package PVE::SSHInfo;

# Stands in for the ssh connections between Proxmox's hosts.

use strict;
use warnings;

use File::Basename qw(dirname);

sub get_ssh_info {
    my ($host) = @_;

    return { name => $host };
}

sub ssh_info_to_command {
    my ($info) = @_;

    return [dirname(__FILE__) . '/../on', $info->{name}];
}

1;
