//! Counts the items of a tree without trusting any stored count: see `crate::keys::audit`.

use super::{AHEAD, Child, Children, Item, Items, Root, Seen, Shape, Tree, put_child};
use crate::db::{CommandError, Db, Done, damaged};
use crate::keys::audit::Audit;

type Show<'s> = dyn FnMut(&Item<'_>) -> Done + 's;

pub(crate) fn count_leaf(leaf: &[u8], shape: Shape, show: &mut Show<'_>) -> Result<u64, CommandError> {
    let (mut items, mut count) = (Items::new(leaf, shape), 0);
    while let Some(item) = items.next_item()? {
        show(&item)?;
        count += 1;
    }
    Ok(count)
}

impl Tree {
    /// Calls `show` for each item, and corrects the counts. `what` names the items in a report. Nodes that do not exist leave the tree.
    pub(crate) fn audit(&mut self, db: &mut Db<'_>, audit: &mut Audit, what: &str, show: &mut Show<'_>) -> Done {
        let found = match &self.root {
            Root::Leaf(leaf) => count_leaf(leaf, self.shape, show)?,
            Root::Node(id) => self.audit_node(db, (*id, self.height), audit, show)?,
        };
        audit.recount(what, &mut self.len, found);
        if found == 0 {
            *self = Tree::new(self.shape);
        }
        Ok(())
    }

    /// Returns the number of items below a node.
    fn audit_node(&self, db: &mut Db<'_>, (id, height): (u64, u8), audit: &mut Audit, show: &mut Show<'_>) -> Result<u64, CommandError> {
        let node = match db.node(id) {
            Err(error) if error == damaged() => {
                audit.found("a node of it is missing");
                return Ok(0);
            }
            node => node?,
        };
        if height == 1 {
            return count_leaf(&node, self.shape, show);
        }
        let children: Vec<Child> = Children::new(&node).all()?.into_iter().map(Seen::to_child).collect();
        let (mut branch, mut total, mut is_wrong) = (Vec::new(), 0, false);
        for (at, child) in children.iter().enumerate() {
            if at.is_multiple_of(AHEAD) {
                // A missing one is reported when its turn comes.
                let ahead = db.want_nodes(children[at..].iter().take(AHEAD).map(|child| child.id));
                ahead.or_else(|error| if error == damaged() { Ok(()) } else { Err(error) })?;
            }
            let found = self.audit_node(db, (child.id, height - 1), audit, show)?;
            // The stored count of the last child may be stale.
            is_wrong |= found == 0 || at + 1 < children.len() && child.len != self.counted(found);
            if found > 0 {
                let from = if total == 0 { &children[0].from } else { &child.from }.clone();
                put_child(&mut branch, &Child { id: child.id, len: self.counted(found), from });
            }
            total += found;
        }
        if is_wrong {
            audit.found("a branch of it has a wrong count");
        }
        match total {
            _ if !is_wrong || !audit.mends => {}
            0 => db.drop_node(id),
            _ => db.put_node(id, branch),
        }
        Ok(total)
    }
}
