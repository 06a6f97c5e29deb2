import ts from 'typescript'
import type { Declaration, Surface } from './parse.js'

/**
 * Whether a type is an output of the library (`given`) or an input to it (`taken`). To stay compatible, an output must
 * not lose members, and an input must not gain required ones. A type can be both.
 */
export type Use = 'given' | 'taken'

/**
 * Whether the types in each pseudo-module of the API snapshot are inputs (`taken`) or outputs (`given`). This can't be
 * inferred, because these modules export no functions or classes.
 */
const withoutValues: ReadonlyMap<string, Use> = new Map([
  ['HTTP', 'taken'],
  ['commands', 'taken'],
  ['metrics', 'given'],
])

/**
 * Determines whether each declared type is an input, an output or both, by following references from the exported
 * classes, functions and constants.
 */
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
    // Users never implement the library's classes, so a class is never treated as an input to the library (`taken`).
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
  // Classify the remaining types, which no class, function or constant refers to. The interfaces among them describe
  // data that peers share, so treat them as outputs of the library (`given`). The others describe something that users
  // write, so treat them as both outputs and inputs (`taken`).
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
