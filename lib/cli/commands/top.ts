import type { Command } from 'commander'
import type { PeerAddress } from '../common/arguments.js'
import { type AskOptions, peerCommand, examples } from '../common/ask.js'

interface TopOptions extends AskOptions {
  readonly once?: boolean
}

/** Adds the command `top`: shows the live state of a cluster. */
export function top(program: Command): void {
  peerCommand(program, 'top')
    .description('show the live state of a cluster, until q or Ctrl-C')
    .option('--once', 'print the state once, as by default without a terminal')
    .option('--json', 'print the state once as JSON')
    .addHelpText('after', '\nKeys: q quits, the space bar pauses, arrows and page keys scroll the peers.')
    .addHelpText('after', examples('top :1111', 'top :1111 --once', 'top :1111 --json'))
    .action(async (address: PeerAddress, options: TopOptions) => {
      const { LiveView, showOnce } = await import('../top/view.js')
      const { stdin, stdout } = process
      if (options.once || options.json || !stdout.isTTY) return showOnce(address, options)
      return new LiveView(address, options, !process.env['NO_COLOR'], stdin, stdout).run()
    })
}
