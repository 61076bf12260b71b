package PVE::Cluster;

# Stands in for a Proxmox cluster of two hosts.

use strict;
use warnings;

sub get_nodelist { return [qw(one two)] }

sub check_cfs_quorum {
    die "no quorum\n" if -e "$ENV{STAND_IN_CLUSTER}/no-quorum";
    return 1;
}

1;
