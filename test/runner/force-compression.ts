/**
 * Makes every socket transport in this process request compression, unless a test sets `compress` itself. All frames
 * are then eligible, including calls and broadcasts, because few tests cause a bulk transfer that is large enough to be
 * compressed.
 *
 * `transpile/loader.mjs` loads this file during `run.ts --compress`.
 */
import { Keyring } from '../../lib/net/auth/keyring.js'
import { SocketTransport } from '../../lib/net/sockets.js'
import type { Traffic } from '../../lib/net/transport.js'
import { recordSavings, type SecurityMode } from './savings.js'

const opened: { readonly mode: SecurityMode; readonly traffic: Readonly<Traffic> }[] = []
const forced = new WeakSet<SocketTransport>()
const { prototype } = SocketTransport
// oxlint-disable-next-line typescript/unbound-method -- both are called with their transport
const { open, sendFrame } = prototype

prototype.open = async function (options, handlers) {
  const { compress, security } = options
  if (compress !== undefined) {
    forced.delete(this)
    return open.call(this, options, handlers)
  }
  forced.add(this)
  const bound = await open.call(this, { ...options, compress: true }, handlers)
  const mode = security === undefined ? 'unencrypted' : security instanceof Keyring ? 'network key' : 'certificates'
  opened.push({ mode, traffic: this.traffic })
  return bound
}

prototype.sendFrame = function (to, parts, mayCompress) {
  return sendFrame.call(this, to, parts, forced.has(this) || mayCompress)
}

process.on('exit', () => {
  for (const { mode, traffic } of opened) recordSavings(mode, traffic.savedBytesOut ?? 0)
})
