import t from 'tap'
import { runTrialHandshake } from '../../../lib/net/auth/trial-handshake.js'
import { authority, certificate, skipWithoutOpenssl } from '../../fixtures/issuer.js'

t.test('a trial handshake rejects a certificate with a wrong usage', { skip: skipWithoutOpenssl }, async (t) => {
  const root = authority('root')
  const reasonFor = (extension: string) => runTrialHandshake(certificate(root, undefined, extension))
  t.equal(await reasonFor(''), undefined)
  t.type(await reasonFor('keyUsage=critical,keyCertSign'), 'string')
  t.match(await reasonFor('1.2.3.4=critical,ASN1:NULL'), /critical extension/)
  t.match(await reasonFor('extendedKeyUsage=serverAuth'), /purpose/i)
})
