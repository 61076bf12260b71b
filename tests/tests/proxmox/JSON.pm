package JSON;

# Stands in for the library that Proxmox installs, with the one that comes with Perl.

use strict;
use warnings;

use Exporter qw(import);
use JSON::PP qw(decode_json);

our @EXPORT_OK = qw(decode_json);

1;
