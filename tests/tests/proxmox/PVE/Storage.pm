package PVE::Storage;

# Stands in for the module that loads Proxmox's plugins, and points the plugin at the test's directories.

use strict;
use warnings;

use JSON qw(decode_json);
use PVE::Storage::Custom::AshlarPlugin ();
use PVE::Tools ();

sub APIVER { return 15 }

# Taint mode runs no program otherwise.
$ENV{PATH} = PVE::Tools::untainted($ENV{PATH});    ## no critic (RequireLocalizedPunctuationVars)
delete @ENV{qw(IFS CDPATH ENV BASH_ENV TERM)};

my $host = PVE::Tools::untainted("$ENV{STAND_IN_CLUSTER}/$ENV{STAND_IN_HOST}");
$PVE::Storage::Custom::Ashlar::Command::PROGRAM = PVE::Tools::untainted($ENV{STAND_IN_PROGRAM});
$PVE::Storage::Custom::Ashlar::Command::ATTACHMENTS = $host;
$PVE::Storage::Custom::Ashlar::Attachment::LOCAL_GUESTS = "$host.guests";

sub config { return { ids => decode_json(PVE::Tools::file_get_contents("$ENV{STAND_IN_CLUSTER}/storages.json")) } }

sub deactivate_volumes {
    my ($config, $volids) = @_;

    for my $volid (@{$volids}) {
        my ($storeid, $volname) = split /:/, $volid;
        PVE::Storage::Custom::AshlarPlugin->deactivate_volume($storeid, $config->{ids}{$storeid}, $volname);
    }
    return;
}

1;
