/** Validates certificate chains, which consist of a peer's certificate followed by its intermediates. */
import type { X509Certificate } from 'node:crypto'

type Chain = readonly X509Certificate[]

/** Maximum number of intermediate certificates between a peer's certificate and the CA. */
export const maxIntermediates = 3
/** The OIDs of the extended key usages `serverAuth` and `clientAuth`. */
const tlsUsages = ['1.3.6.1.5.5.7.3.1', '1.3.6.1.5.5.7.3.2']

/** The part of a chain that leads to a trusted CA. */
export interface CertificationPath {
  readonly certificates: Chain
  /** The CAs that issued the last certificate. A renewed CA can appear twice. */
  readonly issuers: Chain
}

/**
 * Finds the path from a chain to a trusted CA, or returns undefined if there is none. It checks signatures, but not
 * dates.
 */
export function findCertificationPath(chain: Chain, authorities: Chain): CertificationPath | undefined {
  for (const [i, certificate] of chain.slice(0, maxIntermediates + 1).entries()) {
    const issuers = authorities.filter((authority) => hasIssued(authority, certificate))
    if (issuers.length > 0) return { certificates: chain.slice(0, i + 1), issuers }
    const next = chain[i + 1]
    if (next === undefined || !hasIssued(next, certificate)) break
  }
  return undefined
}

/** @param skewMs how long before its start date the certificate is already treated as valid */
export function isValidAt({ validFrom, validTo }: X509Certificate, atMs: number, skewMs = 0): boolean {
  return atMs >= Date.parse(validFrom) - skewMs && atMs <= Date.parse(validTo)
}

/** Counts the TLS roles (server and client) that a certificate allows. Without extended key usages, it allows both. */
export function countTlsRoles(certificate: X509Certificate): number {
  const allowed = certificate.keyUsage as readonly string[] | undefined
  return tlsUsages.filter((usage) => allowed?.includes(usage) ?? true).length
}

/**
 * Explains why peers that trust these CAs would reject the chain at the given time, or returns undefined if no reason
 * is known.
 */
export function findChainError(chain: Chain, authorities: Chain, atMs: number): string | undefined {
  const leaf = chain[0] as X509Certificate
  const path = findCertificationPath(chain, authorities)
  if (path === undefined) {
    const rule = `chain to an authority in ca through at most ${maxIntermediates} included intermediates`
    return `cert must ${rule}, got one issued by ${JSON.stringify(leaf.issuer)}`
  }
  const invalid = path.certificates.find((certificate) => !isValidAt(certificate, atMs))
  if (invalid !== undefined) return `cert must be valid now, got ${describeCertificate(invalid)}`
  const valid = authorities.filter((authority) => isValidAt(authority, atMs))
  const hasRoot = (each: X509Certificate, left: Chain): boolean =>
    left.some(
      (issuer, i) => hasIssued(issuer, each) && (hasIssued(issuer, issuer) || hasRoot(issuer, left.toSpliced(i, 1))),
    )
  if (!chain.some((certificate) => hasRoot(certificate, valid))) {
    return `ca must chain to a root and be valid now, got ${path.issuers.map(describeCertificate).join(' and ')}`
  }
  if (countTlsRoles(leaf) === tlsUsages.length) return undefined
  return `cert must allow serverAuth and clientAuth, got the extended key usage ${String(leaf.keyUsage)}`
}

function hasIssued(issuer: X509Certificate, certificate: X509Certificate): boolean {
  return issuer.ca && certificate.checkIssued(issuer) && certificate.verify(issuer.publicKey)
}

function describeCertificate({ subject, validFrom, validTo }: X509Certificate): string {
  return `${JSON.stringify(subject)}, valid from ${validFrom} to ${validTo}`
}
