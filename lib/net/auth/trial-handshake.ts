import { duplexPair } from 'node:stream'
import { connect, createServer, type SecureContextOptions } from 'node:tls'

/**
 * Runs an in-memory TLS handshake with the same certificate as both server and client. Resolves with the reason if TLS
 * rejects it. This covers rules that `node:crypto` doesn't expose, such as key usages and critical extensions.
 */
export function runTrialHandshake(context: SecureContextOptions): Promise<string | undefined> {
  const [clientEnd, serverEnd] = duplexPair()
  return new Promise<string | undefined>((resolve) => {
    const failed = ({ message }: Error): void => resolve(message)
    const server = createServer({ ...context, requestCert: true, rejectUnauthorized: false }, (socket) => {
      socket.on('error', failed)
      resolve(socket.authorized ? undefined : String(socket.authorizationError))
    })
    server.on('tlsClientError', failed).emit('connection', serverEnd)
    connect({ ...context, socket: clientEnd, checkServerIdentity: () => undefined }).on('error', failed)
  }).finally(() => [clientEnd, serverEnd].forEach((end) => end.destroy()))
}
