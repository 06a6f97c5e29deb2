/** Explains a connection that fails because the program has ruled out certificate authorities. */
import * as tls from 'node:tls'
import { errorCodeOf } from '../common/thrown.js'

type CaSource = 'default' | 'bundled' | 'system' | 'extra'

/** Node.js has these since 22.19 and 24.5. */
export const caStore = tls as {
  readonly getCACertificates?: (source?: CaSource) => string[]
  readonly setDefaultCACertificates?: (certificates: readonly string[]) => void
}

/** OpenSSL's codes for a chain that leads to no trusted authority. */
const untrustedCodes = new Set<unknown>([
  'DEPTH_ZERO_SELF_SIGNED_CERT',
  'SELF_SIGNED_CERT_IN_CHAIN',
  'UNABLE_TO_GET_ISSUER_CERT',
  'UNABLE_TO_GET_ISSUER_CERT_LOCALLY',
  'UNABLE_TO_VERIFY_LEAF_SIGNATURE',
])

/**
 * The cause and remedy for the error of a connection that uses the default authorities. Undefined if the program's list
 * cannot be the cause.
 */
export function explainUntrustedCert(error: unknown): string | undefined {
  if (!untrustedCodes.has(errorCodeOf(error)) || !hasRemovedDefaultCas()) return undefined
  // Node.js appends the advice to use --use-system-ca, which the list overrides.
  const [failure] = (error as Error).message.split(';')
  return (
    `${failure}: the program has replaced the default certificate authorities with tls.setDefaultCACertificates(), ` +
    "and none in its list verifies the server; add the server's authority to that list before openQueue()"
  )
}

/** Whether this thread lacks an authority that Node.js trusted at its start. */
function hasRemovedDefaultCas(): boolean {
  if (caStore.setDefaultCACertificates === undefined) return false
  const flags = [...process.execArgv, ...(process.env['NODE_OPTIONS'] ?? '').split(/[\s"]+/)]
  const [present, extra] = [getCaCertificates('default'), getCaCertificates('extra')]
  // Node.js does not list OpenSSL's authorities, and any list replaces them.
  if (flags.includes('--use-openssl-ca')) return present.join() !== extra.join()
  const usesSystem = flags.includes('--use-system-ca') || process.env['NODE_USE_SYSTEM_CA'] === '1'
  return [...getCaCertificates('bundled'), ...extra, ...(usesSystem ? getCaCertificates('system') : [])].some(
    (it) => !present.includes(it),
  )
}

/** Without line breaks, which differ between the sources. */
function getCaCertificates(source: CaSource): string[] {
  return caStore.getCACertificates?.(source).map((pem) => pem.replaceAll(/\s/g, '')) ?? []
}
