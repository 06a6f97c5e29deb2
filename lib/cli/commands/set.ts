import { type Command, Option } from 'commander'
import { jsonOrText, type PeerAddress, integer } from '../common/arguments.js'
import { type AskOptions, peerCommand, clientFor, examples, statePath } from '../common/ask.js'

/** Adds the command `set`: sets or deletes a key of a peer. */
export function set(program: Command): void {
  peerCommand(program, 'set')
    .description('set or delete a key of a peer, which all other peers can read')
    .argument('<key>')
    .argument('[value]', 'JSON; anything else is stored as text', jsonOrText)
    .option('--ttl <seconds>', 'lifetime of the key', integer(1, 2 ** 31))
    .option('--map <name>', 'change a shared map instead of the keys of the peer')
    .addOption(new Option('--delete', 'delete the key instead').conflicts('ttl'))
    .addHelpText(
      'after',
      examples(
        'set :1111 load 0.25',
        'set :1111 lease me --ttl 60',
        'set :1111 load --delete',
        'set :1111 mode night --map settings',
      ),
    )
    .action(async (address: PeerAddress, key: string, value: unknown, options: SetOptions, command: Command) => {
      const client = clientFor(address, options)
      const path = `${statePath(options.map)}/${encodeURIComponent(key)}`
      if (options.delete) {
        if (value !== undefined) command.error('error: give a value or --delete, not both')
        await client.ask(path, { method: 'DELETE' })
        return
      }
      if (value === undefined) command.error("error: missing required argument 'value'")
      const query = options.ttl === undefined ? '' : `?expiresAt=${Date.now() + options.ttl * 1_000}`
      await client.ask(path + query, { method: 'PUT', json: value })
    })
}

type SetOptions = AskOptions & { ttl?: number; delete?: boolean; map?: string }
