import { formatAddress, parseAddress } from '../../net/address/address.js'
import type { PeerActions } from '../../peer/port.js'
import type { MemberView } from '../member-view.js'
import type { Route } from '../routes.js'

/** The route that peers of the original disruptor library use to join. Enabled by the `http.legacy` option. */
export function legacyRoutes(peer: PeerActions, members: MemberView): Route[] {
  return [
    {
      method: 'POST',
      path: '/hello/:host/:port',
      writes: true,
      summary: 'Legacy disruptor handshake: joins through host:port, and returns all known peers.',
      requestBody: {},
      handler: async (exchange) => {
        const { host, port } = parseAddress(`${exchange.parameter('host')}:${exchange.parameter('port')}`, 1)
        await exchange.body()
        peer.addPeer(formatAddress(host, port))
        exchange.json(200, legacyPeerList(members))
      },
    },
  ]
}

/** Returns all known peers in disruptor's format. Times are Unix time in ms, or -1 for never. */
function legacyPeerList(members: MemberView): Readonly<Record<string, object>> {
  const unknown = members.unknownSeeds().map((seed) => [seed, { firstSeen: -1, lastSeen: -1, down: true }])
  const known = members.all().map(({ name, state, since }) => {
    const down = state === 'dead' || state === 'left'
    return [name, { firstSeen: members.firstSeen(name), lastSeen: down ? since : Date.now(), down }]
  })
  return Object.fromEntries([...unknown, ...known]) as Record<string, object>
}
