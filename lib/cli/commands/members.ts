import type { Command } from 'commander'
import type { PeerAddress } from '../common/arguments.js'
import { type PeerCommandOptions, peerCommand, createClient, formatExamples } from '../common/peer-command.js'
import { sanitize, print, printJSON, printTable, formatShortAge } from '../common/output.js'

interface Member {
  readonly name: string
  readonly state: string
  readonly self: boolean
  readonly since: number
  readonly metadata?: unknown
  readonly problems?: readonly { readonly kind: string; readonly cause: string; readonly remedy: string }[]
}

/** Adds the `members` command, which lists the cluster's members as one peer sees them. */
export function members(program: Command): void {
  peerCommand(program, 'members')
    .description('list cluster members and their states')
    .option('--json', 'output as JSON')
    .addHelpText('after', formatExamples('members :1111', 'members :1111 --json'))
    .action(async (address: PeerAddress, options: PeerCommandOptions) => {
      const found = (await createClient(address, options).request('/peers')) as readonly Member[]
      if (options.json) return printJSON(found)
      const now = Date.now()
      const rows = found.map(({ name, state, self, since, metadata }) => {
        const more = metadata === undefined || metadata === null ? '' : JSON.stringify(metadata)
        return [name, state, formatShortAge(now - since), [self ? '(asked)' : '', more].filter(Boolean).join(' ')]
      })
      printTable(['PEER', 'STATE', 'FOR', ''], rows)
      const lines = found.flatMap(({ name, problems = [] }) =>
        problems.map(({ cause, remedy }) => sanitize(`${name}: ${cause}; ${remedy}`)),
      )
      return lines.length === 0 ? undefined : print(['', 'PROBLEMS', ...lines].join('\n'))
    })
}
