import type { Command } from 'commander'
import type { PeerAddress } from '../common/arguments.js'
import { type PeerCommandOptions, peerCommand, formatExamples } from '../common/peer-command.js'
import { createInterruptSignal } from '../common/shutdown.js'

interface TopOptions extends PeerCommandOptions {
  readonly once?: boolean
}

/** Adds the `top` command, which shows the live state of a cluster. */
export function top(program: Command): void {
  peerCommand(program, 'top')
    .description('monitor a cluster live in the terminal')
    .option('--once', 'print one snapshot and exit (default if stdout is not a terminal)')
    .option('--json', 'print one snapshot as JSON and exit')
    .addHelpText(
      'after',
      '\nPress q or Ctrl-C to quit, and Space to pause. Scroll the peer list with the\n' +
        'arrow keys, Page Up and Page Down.',
    )
    .addHelpText('after', formatExamples('top :1111', 'top :1111 --once', 'top :1111 --json'))
    .action(async (address: PeerAddress, options: TopOptions) => {
      const { LiveView, printClusterOnce } = await import('../top/view.js')
      const { stdin, stdout } = process
      if (options.once || options.json || !stdout.isTTY) return printClusterOnce(address, options)
      return new LiveView(address, options, !process.env['NO_COLOR'], stdin, stdout).run(createInterruptSignal())
    })
}
