package PVE::Storage::Custom::Ashlar::Command;

# Runs the program `ashlar`, and turns its failures into messages for Proxmox's task log.

use strict;
use warnings;

use Exporter qw(import);
use JSON qw(decode_json);
use PVE::Tools ();

our @EXPORT_OK = qw(ask change try_change attachments_directory);

our $PROGRAM = '/usr/bin/ashlar';
our $ATTACHMENTS = '/var/lib/ashlar/attach';

# Proxmox asks each storage for its status every ten seconds, one storage after the other.
my $ASK_SECONDS = 3;
# Proxmox aborts work under its storage lock after 60 seconds.
my $CHANGE_SECONDS = 40;
# A command gives up by itself. It is killed only if it overruns its timeout by this much.
my $OVERRUN_SECONDS = 10;

sub attachments_directory { return $ATTACHMENTS }

# Returns the command's result and no failure, or no result and a failure: a hash of `reason`, `exit_code` and `message`.
sub _run {
    my ($seconds, @arguments) = @_;

    local $ENV{ASHLAR_ATTACH_DIR} = $ATTACHMENTS;
    my ($output, @diagnostics) = (q{});
    my $exit_code = PVE::Tools::run_command(
        [$PROGRAM, '--output', 'json', '--timeout', $seconds, @arguments],
        outfunc => sub { $output .= "$_[0]\n" },
        errfunc => sub { push @diagnostics, $_[0] },
        timeout => $seconds + $OVERRUN_SECONDS,
        noerr => 1,
    );
    return (undef, _failure($exit_code, @diagnostics)) if $exit_code != 0;

    warn "ashlar: $_\n" for @diagnostics;
    # Proxmox runs in taint mode, and passes ids and sizes from this output on to other programs.
    ($output) = $output =~ /\A(.*)\z/s;
    return (decode_json($output), undef);
}

sub _failure {
    my ($exit_code, @diagnostics) = @_;

    my $error = eval { decode_json($diagnostics[-1])->{error} };
    my $message = "ashlar has failed with exit code $exit_code: @diagnostics\n";
    if ($error) {
        my $causes = join '; ', @{ $error->{why} // [] };
        my $advice = $error->{next} ? " (try: $error->{next})" : q{};
        $message = "ashlar could not $error->{what}: $causes$advice\n";
    }
    return { reason => $error->{reason} // 'FAILED', exit_code => $exit_code, message => $message };
}

sub _result {
    my ($result, $failure) = @_;

    die $failure->{message} if $failure;
    return $result;
}

# Runs a command that only reads, and dies if it has no answer within a few seconds.
sub ask {
    my @arguments = @_;

    return _result(_run($ASK_SECONDS, @arguments));
}

# Runs a command for a task, which can wait for an election in the control plane. Dies if the command fails.
sub change {
    my @arguments = @_;

    return _result(try_change(@arguments));
}

# Like `change`, but returns the result and the failure, of which one is undefined.
sub try_change {
    my @arguments = @_;

    return _run($CHANGE_SECONDS, @arguments);
}

1;
