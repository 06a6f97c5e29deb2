import ts from 'typescript'
import type { Declaration, Surface } from './parse.js'

/**
 * The direction in which a type is used. A `given` type is an output of the library, and must not lose members. A
 * `taken` type is an input, and must not require more. A type can be both.
 */
export type Use = 'given' | 'taken'

/** The use of the types in each pseudo-module, which has no exported values to infer it from. */
const withoutValues: ReadonlyMap<string, Use> = new Map([
  ['HTTP', 'taken'],
  ['commands', 'taken'],
  ['metrics', 'given'],
])

/** Finds the uses of each declared type, starting from the classes, functions and constants that users can import. */
export function usesOf(surface: Surface): ReadonlyMap<Declaration, ReadonlySet<Use>> {
  const uses = new Map<Declaration, Set<Use>>()

  const mark = (module: string, name: string, use: Use): void => {
    const found = surface.get(module)
    const declaration = found?.declarations.get(name)
    if (!declaration) {
      const [, from] = /from '(.*)'$/.exec(found?.imports.get(name) ?? '') ?? []
      if (from !== undefined && from !== module && surface.has(from)) mark(from, name, use)
      return
    }
    const known = uses.get(declaration) ?? new Set()
    // Only the library implements its classes, so a class is never treated as an input.
    if (known.has(use) || (use === 'taken' && declaration.kind === 'class')) return
    uses.set(declaration, known.add(use))
    for (const base of declaration.bases) visit(module, base, use)
    for (const { shapes, isReadonly } of declaration.members.values()) {
      for (const { node } of shapes) {
        visit(module, node, use)
        if (declaration.kind === 'class' && !isReadonly && ts.isTypeNode(node)) visit(module, node, opposite(use))
      }
    }
  }

  const visit = (module: string, node: ts.Node, use: Use): void => {
    if (ts.isTypeReferenceNode(node)) mark(module, node.typeName.getText(), use)
    if (ts.isImportTypeNode(node) && node.qualifier) {
      mark(node.argument.getText().slice(1, -1).replaceAll("'", ''), node.qualifier.getText(), use)
    }
    const isTurned =
      ts.isParameter(node) ||
      ts.isTypeParameterDeclaration(node) ||
      (ts.isTypeOperatorNode(node) && node.operator === ts.SyntaxKind.KeyOfKeyword)
    ts.forEachChild(node, (child) => visit(module, child, isTurned ? opposite(use) : use))
  }

  for (const [module, { declarations }] of surface) {
    for (const [name, { kind }] of declarations) {
      const use = withoutValues.get(module) ?? (kind === 'class' || kind === 'value' ? 'given' : undefined)
      if (use) mark(module, name, use)
    }
  }
  // A type that no value refers to is either data that peers share (an interface), or describes what users write.
  for (const { declarations } of surface.values()) {
    for (const declaration of declarations.values()) {
      const isData = declaration.kind === 'interface'
      if (!uses.has(declaration)) uses.set(declaration, new Set(isData ? ['given'] : ['given', 'taken']))
    }
  }
  return uses
}

function opposite(use: Use): Use {
  return use === 'given' ? 'taken' : 'given'
}
