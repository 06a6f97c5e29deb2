import { type Command, Option } from 'commander'
import type { PeerAddress } from '../common/arguments.js'
import {
  type PeerCommandOptions,
  peerCommand,
  createClient,
  formatExamples,
  statePath,
} from '../common/peer-command.js'
import { sanitize, print, printJSON } from '../common/output.js'

/** Adds the `keys` command, which lists a peer's keys. */
export function keys(program: Command): void {
  peerCommand(program, 'keys')
    .description("list a peer's keys")
    .addOption(
      new Option('--peer <name>', 'full name of the owner (default: the peer at <host:port>)').conflicts('map'),
    )
    .option('--map <name>', 'list the keys in this shared map')
    .option('--json', 'output as JSON')
    .addHelpText('after', formatExamples('keys :1111 --map settings', 'keys :1111 --peer 127.0.0.1:2222 --json'))
    .action(async (address: PeerAddress, options: PeerCommandOptions & { peer?: string; map?: string }) => {
      const query = options.peer === undefined ? '' : `?peer=${encodeURIComponent(options.peer)}`
      const path = `${statePath(options.map)}${query}`
      const found = (await createClient(address, options).request(path)) as { readonly keys: readonly string[] }
      const sorted = found.keys.toSorted()
      if (options.json) printJSON(sorted)
      else for (const key of sorted) print(sanitize(key))
    })
}
