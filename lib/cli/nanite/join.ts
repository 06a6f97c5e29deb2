import type { Command } from 'commander'
import type { Telepathine, TelepathineOptions } from '../../index.js'
import { integerInRange, collectRepeatedOption, insecureOption } from '../common/arguments.js'
import { addConfigSources } from '../common/config.js'
import { logger, suppressDuplicateLossWarnings, warn } from '../common/output.js'
import { waitForAbort, delayAbort } from '../common/shutdown.js'

/** Options for the peer that a command starts. */
export interface JoinOptions {
  readonly seed?: readonly string[]
  readonly address?: string
  readonly port: number
  readonly cluster?: string
  readonly network?: readonly string[]
  readonly insecure?: boolean
}

/** Adds the options with which a command joins a cluster. */
export function addJoinOptions(command: Command): Command {
  return addConfigSources(command)
    .option('--seed <host:port>', 'peer to join, retried until it responds (repeatable)', collectRepeatedOption)
    .option(
      '--address <host>',
      'address to advertise to other peers, or "auto" to detect it ' +
        '(default: auto with a key and a remote seed, otherwise 127.0.0.1)',
    )
    .option('--port <number>', 'TCP and UDP port; 0 picks a free port', integerInRange(0, 65_535), 0)
    .option('--cluster <name>', 'cluster name; peers only connect if their cluster names match')
    .option(
      '--network <key>',
      'network key (repeatable: the first key encrypts, and any key can decrypt)',
      collectRepeatedOption,
    )
    .addOption(insecureOption())
}

/**
 * Starts a peer. Its info messages are held back until `started` resolves, so that a command that fails to start only
 * prints the error.
 */
export async function joinCluster(
  { seed, address, port, cluster, network, insecure }: JoinOptions,
  interrupted: AbortSignal,
  started: Promise<void> = Promise.resolve(),
): Promise<Telepathine> {
  const { parseSeed, splitSeeds } = await import('../../host/seed-addresses.js')
  const { hasLoopbackHost } = await import('../../net/address/address.js')
  // Without a key, the peer rejects a remote seed instead, because `auto` would open its port to the network.
  const hasRemoteSeed = seed?.flatMap(splitSeeds).some((each) => !hasLoopbackHost(parseSeed(each)))
  if (hasRemoteSeed && network !== undefined) address ??= 'auto'
  const options: TelepathineOptions = {
    logger: { ...logger, info: (line) => started.then(() => logger.info(line)) },
    insecure,
    ...(address !== undefined && { address }),
    ...(cluster !== undefined && { cluster }),
    ...(network !== undefined && { network }),
  }
  const { Telepathine: Peer } = await import('../../index.js')
  const peer = new Peer(port, seed?.join(), options).start()
  // Let an interrupt cut this wait short, because detecting the peer's address can take 30 s.
  const isReady = await Promise.race([peer.ready().then(() => true), waitForAbort(delayAbort(interrupted))])
  if (!isReady) throw new Error('interrupted')
  suppressDuplicateLossWarnings()
  peer.on('error', ({ message }) => warn(message))
  return peer
}
