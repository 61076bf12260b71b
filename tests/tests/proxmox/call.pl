#!/usr/bin/perl
# Calls one method of the plugin, and prints its results. The file that is named has the method and its arguments as
# JSON. An argument {"mode": ..., "path": ...} stands for an open file.

use strict;
use warnings;

use JSON::PP qw(decode_json encode_json);
use PVE::Storage ();

sub opened {
    my ($argument) = @_;

    return $argument if ref $argument ne 'HASH' || !$argument->{mode};
    open my $file, $argument->{mode}, $argument->{path} or die "$argument->{path}: $!\n";
    return $file;
}

my ($method, @arguments) = @{ decode_json(PVE::Tools::file_get_contents(shift)) };
my @results;
if (!eval { @results = PVE::Storage::Custom::AshlarPlugin->$method(map { opened($_) } @arguments); 1 }) {
    print {*STDERR} $@;
    exit 1;
}
print encode_json(\@results);
