package PVE::INotify;

# Stands in for Proxmox's knowledge of this host.

use strict;
use warnings;

sub nodename { return $ENV{STAND_IN_HOST} }

1;
