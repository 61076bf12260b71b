package PVE::Tools;

# Stands in for Proxmox's helpers for programs and files.

use strict;
use warnings;

use File::Temp ();

sub run_command {
    my ($command, %options) = @_;

    my %files = map { $_ => File::Temp->new() } qw(outfunc errfunc);
    my $child = fork // die "fork: $!\n";
    if (!$child) {
        open STDOUT, '>&', $files{outfunc} or die "$!\n";
        open STDERR, '>&', $files{errfunc} or die "$!\n";
        exec { $command->[0] } @{$command} or die "$command->[0]: $!\n";
    }
    waitpid $child, 0;
    my $exit_code = $? & 0x7f ? -1 : $? >> 8;
    for my $reader (keys %files) {
        seek $files{$reader}, 0, 0;
        chomp(my @lines = readline $files{$reader});
        $options{$reader} ? $options{$reader}->($_) : warn "$_\n" for @lines;
    }
    die "command '@{$command}' failed: exit code $exit_code\n" if $exit_code && !$options{noerr};
    return $exit_code;
}

sub shellquote {
    my ($word) = @_;

    return q{'} . ($word =~ s/'/'\\''/gr) . q{'};
}

sub untainted {
    my ($text) = @_;

    return ($text =~ /\A(.*)\z/s)[0];
}

sub file_get_contents {
    my ($path) = @_;

    open my $file, '<', $path or die "$path: $!\n";
    my $content = join q{}, <$file>;
    close $file;
    return untainted($content);
}

1;
