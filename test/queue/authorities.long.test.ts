import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import tls from 'node:tls'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import t, { type Test } from 'tap'
import { authority, certificate, type IssuedCertificate, skipWithoutOpenssl } from '../fixtures/issuer.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { buildCurrentPackage } from '../fixtures/release.js'
import { childEnv } from '../fixtures/script.js'

t.setTimeout(fileTimeoutMs)

/** The plaintext exchange that each kind of server performs before the TLS handshake. */
const preludes = {
  postgres: (socket: Socket, secure: () => void) => socket.once('data', () => socket.write('S', secure)),
  nats: (socket: Socket, secure: () => void) => socket.write('INFO {"tls_required":true}\r\n', secure),
  amqps: (_: Socket, secure: () => void) => secure(),
}

/** Starts a server that only presents its TLS certificate, and returns its URL. */
async function listening(t: Test, scheme: keyof typeof preludes, { cert, key }: IssuedCertificate): Promise<string> {
  const server = createServer((socket) =>
    preludes[scheme](socket, () =>
      new tls.TLSSocket(socket, { isServer: true, cert, key }).on('error', () => undefined).resume(),
    ),
  ).listen(0, '127.0.0.1')
  t.teardown(() => void server.close())
  await once(server, 'listening')
  const query = scheme === 'postgres' ? '/db?sslmode=verify-full' : ''
  return `${scheme}://127.0.0.1:${(server.address() as AddressInfo).port}${query}`
}

const skip =
  'setDefaultCACertificates' in tls
    ? skipWithoutOpenssl
    : 'this Node.js version cannot change its default CA certificates'

t.test('the error message for an untrusted server certificate', { skip }, async (t) => {
  const entry = pathToFileURL(join(await buildCurrentPackage(t), 'dist/lib/work/index.js'))
  const [root, other] = [authority('root'), authority('other')]
  const folder = t.testdir({ root: root.cert, other: other.cert })
  const [rootFile, otherFile] = [join(folder, 'root'), join(folder, 'other')]
  /**
   * Calls `openQueue(source)` in a child process with `list` as the default CAs, and returns the error output. Both
   * arguments are JavaScript source code.
   */
  const failure = async (source: string, list?: string, env: object = { NODE_EXTRA_CA_CERTS: rootFile }) => {
    const code = `import tls from 'node:tls'
      import pg from 'pg'
      import { openQueue } from '${entry.href}'
      const [root, other] = ${JSON.stringify([root.cert, other.cert])}
      ${list === undefined ? '' : `tls.setDefaultCACertificates(${list})`}
      await openQueue(${source}).catch(({ code, message }) => console.log(code, message))`
    const args = ['--input-type=module', '--eval', code]
    return (await promisify(execFile)(process.execPath, args, { env: { ...childEnv(), ...env } })).stdout
  }
  const url = await listening(t, 'postgres', certificate(root))
  const openssl = { NODE_OPTIONS: '--use-openssl-ca' }

  await t.test('suggests adding the CA if the program replaced the default CA list', async (t) => {
    const blame = /^ERR_QUEUE .*first certificate: .*setDefaultCACertificates.*add the server's authority to that list/
    for (const scheme of ['postgres', 'nats', 'amqps'] as const) {
      t.match(
        await failure(`'${await listening(t, scheme, certificate(root))}'`, 'tls.rootCertificates'),
        blame,
        scheme,
      )
    }
    t.match(await failure(`new pg.Pool({ connectionString: '${url}', onConnect() {} })`, '[]'), blame, 'borrowed')
    t.match(await failure(`'${url}'`, '[other]', { ...openssl, SSL_CERT_FILE: rootFile }), blame, "OpenSSL's store")
    const system = { NODE_OPTIONS: '--use-system-ca', SSL_CERT_FILE: rootFile, NODE_EXTRA_CA_CERTS: undefined }
    t.match(await failure(`'${url}'`, 'tls.rootCertificates', system), blame, "the system's store")
  })

  await t.test('does not mention setDefaultCACertificates if the default CA list is not the cause', async (t) => {
    const plain = /^ERR_QUEUE PostgreSQL: (?!.*setDefaultCACertificates).*certificate/
    t.match(await failure(`'${url}'`, undefined, {}), plain, 'no list')
    t.match(await failure(`'${url}'`, undefined, openssl), plain, "no list, and OpenSSL's store")
    t.match(await failure(`'${url}'`, '[...tls.getCACertificates(), other]', {}), plain, 'a list that only adds')
    const withOwn = JSON.stringify(`${url}&sslrootcert=${encodeURIComponent(otherFile)}`)
    t.match(await failure(withOwn, '[root]'), plain, 'authorities in the URL')
    const pool = `new pg.Pool({ connectionString: '${url.split('?')[0]}', ssl: { ca: other } })`
    t.match(await failure(pool, '[root]'), plain, 'authorities of the pool')
    const expired = await listening(t, 'postgres', certificate(root, [-2, -1]))
    t.match(await failure(`'${expired}'`, '[root]'), plain, 'an expired certificate')
  })
})
